//! Records carry a model's description and list, and cards describe own models.
use serde_json::json;

use crate::record::{CardError, RecordKind, card_description, file_table, hub_response};
use crate::tests::records::{CARD, parsed, record};
use crate::{HubRequest, UpstreamLocation, find_preset};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

#[test]
fn a_model_keeps_its_description_and_its_list() {
    let description = json!({ "id": "Org/A", "sha": COMMIT, "new": 1, "siblings": [{ "rfilename": "d/f", "new": 2 }] });
    let large = json!({ "oid": "0".repeat(64), "size": 3, "pointerSize": 9, "new": 3 });
    let list = json!([
        { "type": "directory", "path": "d", "oid": "1", "size": 0, "new": 4 },
        { "type": "file", "path": "d/f", "oid": "2", "size": 3, "lfs": large, "unusedHash": "3", "new": 5 },
    ]);
    let pages = [
        ("api/models/a", description.to_string()),
        ("api/models/a/revision/main", json!({ "sha": "1".repeat(40), "stale": true }).to_string()),
        ("api/models/a/tree/main", list.to_string()),
    ];
    let mut model = record(RecordKind::HuggingFace, COMMIT, "d/f", &[]);
    model.extend(&record(RecordKind::HuggingFace, COMMIT, "d/f", &pages));
    let ask = |path: &str, xet_from| {
        let place =
            UpstreamLocation { host: None, path: path.into(), query: Some("recursive=1".into()) };
        parsed(
            hub_response(
                &model,
                &file_table(&model),
                &HubRequest::of(find_preset("huggingface").unwrap(), &place).unwrap(),
                xet_from,
            )
            .body(),
        )
    };
    assert_eq!([ask(pages[0].0, None), ask(pages[2].0, Some(3))], [description, list]);
    assert_eq!(ask(pages[2].0, Some(2))[1]["xetHash"], "3");
    assert_eq!(Vec::from_iter(model.aliases), ["org/a"]);
}

#[test]
fn a_card_reads_the_same_however_it_is_saved() {
    let expected = card_description(CARD.as_bytes()).unwrap().unwrap();
    let fields = expected.fields();
    assert_eq!(fields["tags"], json!(["é", "fill-mask", "no", "en", "base_model:org/base"]));
    assert_eq!(fields["cardData"]["new"], json!({ "of": ["no", "en"], "n": 1, "s": "1" }));
    let marked = format!("\u{feff}\n{CARD}");
    let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts = [
        marked,
        CARD.replace('\n', " \r\n"),
        CARD.replace('\n', "\r"),
        CARD.replace("\ntext\n", ""),
    ];
    for saved in texts.map(String::into_bytes).into_iter().chain([wide]) {
        assert_eq!(card_description(&saved).unwrap().as_ref(), Some(&expected));
    }
    for plain in ["", "text\n---\na: 1\n---", "---\n---", "---\ntext"] {
        assert_eq!(card_description(plain.as_bytes()).unwrap(), None);
    }
}

#[test]
fn a_card_that_would_take_much_memory_is_refused() {
    let copies: Vec<_> =
        (0..12).map(|at| format!("- &a{} [{}]", at + 1, format!("*a{at}, ").repeat(9))).collect();
    for yaml in [format!("- &a0 x\n{}", copies.join("\n")), "- ".repeat(40)] {
        assert!(matches!(
            card_description(format!("---\n{yaml}\n---").as_bytes()),
            Err(CardError::TooLarge)
        ));
    }
}
