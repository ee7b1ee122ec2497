//! Records carry the entries of a service with all their fields, and cards describe own models.
use proptest::prelude::*;
use serde_json::{Value, json};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, ServiceEntry, card_description};

use crate::records::{CARD, WHEEL, npm_version, page_with, parsed, record};

#[test]
fn secrets_and_the_longest_fields_stay_behind() {
    let dependencies = json!({ "b": "https://a.example/b?key=1" });
    let dist = json!({ "tarball": "/a?x=secret", "attestations": { "url": "https://ann:secret@a.example/a?Signature=secret" } });
    let entry = json!({ "dependencies": dependencies, "dist": dist, "_authToken": "secret", "new": "x".repeat(300_000), "readme": "x".repeat(5000) });
    let carried = Value::from(npm_version("1.0.0", &entry).document.unwrap().fields());
    assert_eq!(
        carried,
        json!({ "dependencies": dependencies, "dist": { "attestations": { "url": "https://a.example/a" } } })
    );
}

#[test]
fn a_url_loses_only_its_secrets() {
    let carried = |url: &str| {
        npm_version("1.0.0", &json!({ "url": url })).document.unwrap().fields()["url"].clone()
    };
    for url in ["/a?author=1&keywords=2&design=3", "git+ssh://git@a.example/a"] {
        assert_eq!(carried(url), url);
    }
    for name in ["X-Amz-Signature", "apiKey", "__token__", "Authorization"] {
        assert_eq!(
            carried(&format!("git+https://ann:secret@a.example/a?{name}=1")),
            "git+https://a.example/a"
        );
    }
}

#[test]
fn a_replaced_tarball_inherits_no_fields() {
    let mut earlier = npm_version("1.0.0", &json!({ "bin": "a" }));
    earlier.files[0].digest = format!("sha512:{}", "1".repeat(128)).parse().unwrap();
    let mut later = npm_version("1.0.0", &json!({}));
    later.extend(&earlier);
    assert!(later.document.unwrap().fields().is_empty());
}

#[test]
fn a_richer_record_counts_in_any_order() {
    let poor = npm_version("1.0.0", &json!({ "bin": "a" }));
    let rich = npm_version("1.0.0", &json!({ "bin": "a", "dist": { "shasum": "1" } }));
    for (mut later, earlier) in [(poor.clone(), &rich), (rich.clone(), &poor)] {
        later.extend(earlier);
        assert_eq!(later, rich);
    }
}

fn any_json() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        any::<Option<bool>>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        "[ -~é]{0,6}".prop_map(Value::from)
    ];
    scalar.prop_recursive(3, 16, 3, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
            prop::collection::btree_map("[a,\"]{0,2}", inner, 0..3)
                .prop_map(|fields| json!(fields)),
        ]
    })
}

proptest! {
    #[test]
    fn any_json_is_read_unchanged_as_an_entry_and_as_a_card(value in any_json()) {
        let object = json!({ "new": value });
        prop_assert_eq!(&json!(serde_json::from_str::<ServiceEntry>(&object.to_string()).unwrap()), &object);
        let card = card_description(format!("---\n{object}\n---").as_bytes()).unwrap().unwrap().fields();
        prop_assert_eq!(&card["cardData"], &object);
    }

    #[test]
    fn damaged_cards_and_odd_entries_cause_no_panic(at in any::<prop::sample::Index>(), byte: u8, value in any_json()) {
        let mut card = CARD.as_bytes().to_vec();
        *at.get_mut(&mut card) = byte;
        drop(card_description(&card));
        let names = ["dist", "time", "meta", "hashes", "yanked", "href", "pypi:project-status", "versions"];
        let entry: Option<ServiceEntry> = Some(names.into_iter().map(|name| (name.to_owned(), value.clone())).collect());
        for kind in [RecordKind::PyPi, RecordKind::Npm] {
            let mut odd = ArtifactRecord { document: entry.clone(), meta: entry.clone(), ..record(kind, "1", WHEEL, &[]) };
            odd.description = entry.clone().filter(|_| byte < 128);
            odd.files[0].entry.clone_from(&odd.description);
            odd.files[0].attributes.clone_from(&entry);
            let odd = [odd];
            page_with(&odd, None, "");
            prop_assert!(parsed(&page_with(&odd, None, "+json")).is_object());
        }
    }
}
