//! Renders a stranger's Markdown as HTML that runs no script and loads nothing.
//!
//! No markup of the input is copied. The rendered HTML is split into tokens as a browser would split it, and the output is written anew
//! from the names in [`ELEMENTS`], escaped text, and the escaped addresses of links.
use html5gum::{DefaultEmitter, StartTag, Token, Tokenizer};
use pulldown_cmark::{Event, Options, Parser};

/// The elements that stay, without their attributes. Any other one leaves only its text.
const ELEMENTS: &str = "a b blockquote br code dd del details div dl dt em h1 h2 h3 h4 h5 h6 hr i kbd li ol p pre s strong sub \
                        summary sup table tbody td tfoot th thead tr ul";
/// The elements whose text is not meant to be read.
const UNREAD_ELEMENTS: [&str; 4] = ["iframe", "script", "style", "title"];
/// A relative link would lead into the dashboard.
const LINK_SCHEMES: [&str; 3] = ["http://", "https://", "mailto:"];
const MAX_HTML_BYTES: usize = 2 << 20;

/// Returns `None` if the HTML would be longer than [`MAX_HTML_BYTES`].
pub(super) fn to_clean_html(markdown: &str) -> Option<String> {
    let options =
        Options::ENABLE_TABLES | Options::ENABLE_STRIKETHROUGH | Options::ENABLE_TASKLISTS;
    let events = Parser::new_ext(markdown, options).map(|event| match event {
        Event::TaskListMarker(is_done) => Event::Text(if is_done { "☑ " } else { "☐ " }.into()),
        other => other,
    });
    // Writing fails at the end of the slice.
    let mut rendered = std::io::Cursor::new(vec![0; MAX_HTML_BYTES].into_boxed_slice());
    pulldown_cmark::html::write_html_io(&mut rendered, events).ok()?;
    clean(rendered.get_ref().get(..usize::try_from(rendered.position()).ok()?)?)
}

fn clean(html: &[u8]) -> Option<String> {
    let known = |name: &[u8]| ELEMENTS.split(' ').find(|element| element.as_bytes() == name);
    let mut emitter = DefaultEmitter::default();
    emitter.naively_switch_states(true);
    let mut output = String::new();
    let mut is_unread = false;
    for token in Tokenizer::new_with_emitter(html, emitter).flatten() {
        match token {
            Token::StartTag(tag) => {
                is_unread = UNREAD_ELEMENTS.iter().any(|name| name.as_bytes() == &tag.name[..]);
                match known(&tag.name) {
                    Some("a") => output += &link_tag(&tag),
                    Some(name) => output.extend(["<", name, ">"]),
                    None if &tag.name[..] == b"img" => output += &attribute(&tag, "alt"),
                    None => {}
                }
            }
            Token::EndTag(tag) => {
                is_unread = false;
                // A browser takes `</br>` for another line break.
                if let Some(name) = known(&tag.name).filter(|name| *name != "br") {
                    output.extend(["</", name, ">"]);
                }
            }
            Token::String(text) if !is_unread => output += &escaped(&text),
            _ => {}
        }
        if output.len() > MAX_HTML_BYTES {
            return None;
        }
    }
    Some(output)
}

fn link_tag(tag: &StartTag<()>) -> String {
    let address = attribute(tag, "href");
    if LINK_SCHEMES.iter().any(|scheme| address.starts_with(scheme)) {
        format!("<a href=\"{address}\" target=\"_blank\" rel=\"noopener noreferrer\">")
    } else {
        "<a>".to_owned()
    }
}

/// The escaped value of an attribute, or an empty text.
fn attribute(tag: &StartTag<()>, name: &str) -> String {
    tag.attributes.get(name.as_bytes()).map_or_default(|value| escaped(value))
}

fn escaped(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_plain_elements_and_absolute_links_are_left() {
        let link = r#"<a href="https://a.example/?b=&quot;&amp;c" target="_blank" rel="noopener noreferrer">"#;
        for (markdown, expected) in [
            ("# A *b* `<i>`", "<h1>A <em>b</em> <code>&lt;i&gt;</code></h1>"),
            ("- [x] a", "<ul><li>☑ a</li></ul>"),
            (
                r#"<a href='https://a.example/?b="&c' onclick=d>e</a>"#,
                &format!("<p>{link}e</a></p>"),
            ),
            ("[a](javascript:b) [c](#/d) [e](//f)", "<p><a>a</a> <a>c</a> <a>e</a></p>"),
            ("<a href=' &#106;avascript:a'>b</a>", "<p><a>b</a></p>"),
            ("![<b](https://a.example/b.png)", "<p>&lt;b</p>"),
            ("<script>a('<p>')</script><style>b</style>c", "c"),
            ("<div id=main class=card style=a ONCLICK=b>c</DIV>", "<div>c</div>"),
            ("<form><svg onload=a><base href=b><meta><!-- c --><video src=d>e", "e"),
            ("<textarea><img src=a onerror=b></textarea>", "&lt;img src=a onerror=b&gt;"),
        ] {
            let html = to_clean_html(markdown).expect("short");
            assert_eq!(html.replace('\n', ""), expected, "{markdown}");
        }
    }

    #[test]
    fn markup_that_grows_too_much_is_not_rendered() {
        assert_eq!(to_clean_html(&">".repeat(200_000)), None);
        assert_eq!(to_clean_html(&"[a](http://b)".repeat(40_000)), None);
    }
}
