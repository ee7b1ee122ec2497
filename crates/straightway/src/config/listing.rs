//! All settings as a commented `straightway.toml`, for `serve --print-config`.
use clap::{Args as _, Command};
use toml::{Table, Value};

use super::disks::SEPARATOR;
use super::options::{MoreOptions, ServeOptions};
use super::settings::is_credential;

const PREAMBLE: &str = "\
# The settings of the node, from flags, STRAIGHTWAY_* variables and the configuration file together. Lines that begin with
# \"# NAME =\" show defaults. Saved as straightway.toml, this sets the same again, except secrets, which are left out.
";

/// Renders all settings as a configuration file. Unset settings appear as comments with their defaults, and secrets are omitted.
pub(crate) fn render(
    options: &ServeOptions,
    more_options: &MoreOptions,
) -> Result<String, toml::ser::Error> {
    let mut explicit_values = Table::try_from(options)?;
    explicit_values.extend(Table::try_from(more_options)?);
    let mut text = PREAMBLE.to_owned();
    let command = MoreOptions::augment_args(ServeOptions::augment_args(Command::new("serve")));
    for setting in command.get_arguments() {
        let Some(name) = setting.get_long().map(|name| name.replace('-', "_")) else { continue };
        let help = setting.get_help().map_or_default(ToString::to_string);
        let (help, default) = match help.split_once(" [default: ") {
            Some((help, default)) => (help, Some(default.trim_end_matches(']'))),
            None => (&*help, None),
        };
        let line = match (explicit_values.remove(&name), default) {
            (Some(value), _) if name == "proxy" && !has_password(&value) => {
                format_entry(&name, value)?
            }
            // Print a secret as an invalid placeholder, so that the node refuses to start until the user fills it in. If `join` were simply
            // omitted, the node would silently start outside its cluster.
            (Some(_), _) if setting.is_hide_env_values_set() => {
                format!(
                    "# It is set, but not shown. Write it here; the node does not start without it.\n{name} = \"...\""
                )
            }
            (Some(Value::String(disks)), _) if name == "cache" && disks.contains(SEPARATOR) => {
                format_entry(&name, disks.split(SEPARATOR).collect::<Vec<_>>().into())?
            }
            (Some(value), _) => format_entry(&name, value)?,
            (None, Some(value)) if !value.contains(' ') => format!("# {name} = {value:?}"),
            (None, Some(description)) => format!("# {name} = \"...\"    default: {description}"),
            (None, None) => format!("# {name} = \"...\"    not set"),
        };
        text.extend(["\n# ", help, "\n", &line, "\n"]);
    }
    // The remaining entries are tables, such as routes. TOML requires them to come after all top-level keys.
    for (name, mut value) in explicit_values {
        let hidden_keys = hide_credentials(&mut value);
        text.push('\n');
        if !hidden_keys.is_empty() {
            text.extend(["# Set and not shown: ", &hidden_keys.join(", "), "\n"]);
        }
        text.extend([format_entry(&name, value)?, "\n".to_owned()]);
    }
    Ok(text)
}

fn format_entry(name: &str, value: Value) -> Result<String, toml::ser::Error> {
    let setting = Table::from_iter([(name.to_owned(), value)]);
    toml::to_string(&setting).map(|text| text.trim_end().to_owned())
}

fn has_password(url: &Value) -> bool {
    url.as_str().is_some_and(|url| url.contains('@'))
}

/// Recursively removes credential headers and proxy URLs with passwords from `value`. Returns the removed keys.
fn hide_credentials(value: &mut Value) -> Vec<String> {
    match value {
        Value::Array(list) => list.iter_mut().flat_map(hide_credentials).collect(),
        Value::Table(table) => {
            let is_secret = |name: &String, value: &Value| match name.as_str() {
                "credentials_file" => false,
                "proxy" => has_password(value),
                _ => value.is_str() && is_credential(&name.to_ascii_lowercase()),
            };
            let secret_keys: Vec<String> = table
                .iter()
                .filter(|(name, value)| is_secret(name, value))
                .map(|(name, _)| name.clone())
                .collect();
            table.retain(|name, _| !secret_keys.iter().any(|secret_key| secret_key == name));
            let nested_keys = table.iter_mut().flat_map(|(_, value)| hide_credentials(value));
            let nested_keys: Vec<String> = nested_keys.collect();
            [secret_keys, nested_keys].concat()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::file::ConfigFile;
    use crate::config::options;

    #[test]
    fn the_defaults_that_are_shown_are_those_in_force() {
        let text = render(&ServeOptions::default(), &MoreOptions::default()).expect("a text");
        for name in options::keys() {
            let is_table = matches!(name, "route" | "token");
            assert!(is_table || text.contains(&format!("\n# {name} = ")), "{name} is missing");
        }
        let uncommented: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("# "))
            .filter(|line| line.contains(" = \"") && !line.contains("\"...\""))
            .collect();
        assert!(uncommented.len() > 20, "{text}");
        let file = ConfigFile::from_text(&uncommented.join("\n"));
        assert_eq!(file.findings, []);
        let shown = file.options.settings();
        let default = ServeOptions::default().settings();
        assert_eq!(format!("{shown:?}"), format!("{default:?}"));
    }

    #[test]
    fn a_proxy_is_shown_unless_it_has_a_password() {
        for (user, shown) in [("", 2), ("me:s3cret@", 0)] {
            let line = format!("proxy = 'http://{user}out:1'");
            let file =
                ConfigFile::from_text(&format!("{line}\n[[route]]\norigin = 'http://b'\n{line}"));
            assert_eq!(file.findings, []);
            let text = render(&file.options, &file.more_options).expect("a text");
            assert!(text.matches("out:1").count() == shown && !text.contains("s3cret"), "{text}");
        }
    }

    #[test]
    fn the_printed_configuration_round_trips_and_shows_no_secret() {
        let typed = "ttl = \"1h\"\norigin = [\"http://a\"]\n[[route]]\npath = \"/b\"\norigin = \"http://b\"\n\
                     request_headers = { authorization = \"Bearer s3cret\", x-a = \"b\", cookie = false }\n";
        let file = ConfigFile::from_text(typed);
        let options = ServeOptions { join: Some("s3cret".into()), ..file.options.clone() };
        let text = render(&options, &file.more_options).expect("a text");
        assert!(!text.contains("s3cret"), "{text}");
        let incomplete = ConfigFile::from_text(&text).combined_error();
        assert!(incomplete.is_some(), "a member does not start outside its cluster");
        let text = render(&file.options, &file.more_options).expect("a text");
        assert!(!text.contains("s3cret"), "{text}");
        let again = ConfigFile::from_text(&text);
        assert_eq!((&again.findings[..], &again.options), (&[][..], &file.options), "{text}");
        assert_eq!(again.more_options.origin, ["http://a"]);
        let headers = &again.more_options.route[0].settings().request_headers;
        assert_eq!((headers.set.len(), headers.remove.len()), (1, 1));
    }
}
