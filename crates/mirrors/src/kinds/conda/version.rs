//! The order of conda's versions, `EPOCH!VERSION+LOCAL`.
use std::cmp::Ordering;

/// A run of digits or of letters. The variants are in ascending order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Run {
    Dev,
    Letters(String),
    Number(u128),
    Post,
}

/// The runs between two dots or underscores.
type Component = Vec<Run>;

struct Version {
    /// The first one is the epoch.
    components: Vec<Component>,
    local: Vec<Component>,
    is_release: bool,
}

/// Implements [`PackageKind::version_order`](crate::PackageKind::version_order).
pub(super) fn order(versions: &[&str]) -> Vec<usize> {
    let mut parsed: Vec<_> = versions.iter().map(|text| Version::parse(text)).enumerate().collect();
    parsed.sort_by(|(_, left), (_, right)| {
        left.is_release
            .cmp(&right.is_release)
            .then_with(|| compare(&left.components, &right.components))
            .then_with(|| compare(&left.local, &right.local))
    });
    parsed.into_iter().map(|(position, _)| position).collect()
}

/// Returns the one spelling of all versions that conda takes for equal to `text`.
pub(super) fn normalize(text: &str) -> String {
    let Version { components, local, .. } = Version::parse(text);
    let (epoch, release) = components.split_at(1);
    let epoch = match &*spell(epoch) {
        "0" => String::new(),
        epoch => format!("{epoch}!"),
    };
    match &*spell(&local) {
        "0" => epoch + &spell(release),
        local => format!("{epoch}{}+{local}", spell(release)),
    }
}

/// Writes `components` without the zeros at their end.
fn spell(components: &[Component]) -> String {
    let spell_run = |run: &Run| match run {
        Run::Dev => "dev".to_owned(),
        Run::Letters(letters) => letters.clone(),
        Run::Number(number) => number.to_string(),
        Run::Post => "post".to_owned(),
    };
    let mut words = Vec::new();
    for runs in components {
        let last = runs.iter().rposition(|run| *run != Run::Number(0)).unwrap_or(0);
        words.push(runs.iter().take(last + 1).map(spell_run).collect::<String>());
    }
    words.truncate(words.iter().rposition(|word| word != "0").unwrap_or(0) + 1);
    words.join(".")
}

impl Version {
    fn parse(text: &str) -> Self {
        let text = text.to_ascii_lowercase();
        let (epoch, rest) = text.split_once('!').unwrap_or(("0", &text));
        let (public, local) = rest.split_once('+').unwrap_or((rest, "0"));
        let parts = [epoch].into_iter().chain(public.split(['.', '_', '-']));
        let components: Vec<_> = parts.map(parse_component).collect();
        Self {
            is_release: !components.iter().any(|component| marks_prerelease(component)),
            components,
            local: local.split(['.', '_', '-']).map(parse_component).collect(),
        }
    }
}

fn parse_component(text: &str) -> Component {
    let mut runs = Vec::new();
    // conda reads `1.rc1` as `1.0rc1`.
    if !text.starts_with(|first: char| first.is_ascii_digit()) {
        runs.push(Run::Number(0));
    }
    let chunks =
        text.as_bytes().chunk_by(|left, right| left.is_ascii_digit() == right.is_ascii_digit());
    runs.extend(chunks.map(String::from_utf8_lossy).map(|run| match &*run {
        "dev" => Run::Dev,
        "post" => Run::Post,
        _ => run.parse().map_or_else(|_| Run::Letters(run.into_owned()), Run::Number),
    }));
    runs
}

/// A letter at the end marks none, because `2024a` of the time zones and `1.1.1b` of OpenSSL are releases.
fn marks_prerelease(component: &[Run]) -> bool {
    component.iter().enumerate().any(|(position, run)| match run {
        Run::Dev => true,
        Run::Letters(letters) if matches!(letters.as_str(), "a" | "b" | "c") => {
            position + 1 < component.len()
        }
        Run::Letters(letters) => matches!(letters.as_str(), "alpha" | "beta" | "pre" | "rc"),
        Run::Number(_) | Run::Post => false,
    })
}

/// Missing components and runs count as 0.
fn compare(left: &[Component], right: &[Component]) -> Ordering {
    compare_padded(left, right, &Vec::new(), |left, right| {
        compare_padded(left, right, &Run::Number(0), Run::cmp)
    })
}

fn compare_padded<T>(
    left: &[T],
    right: &[T],
    padding: &T,
    compare_items: impl Fn(&T, &T) -> Ordering,
) -> Ordering {
    let mut orderings = (0..left.len().max(right.len())).map(|position| {
        compare_items(left.get(position).unwrap_or(padding), right.get(position).unwrap_or(padding))
    });
    orderings.find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal)
}
