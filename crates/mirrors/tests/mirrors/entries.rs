//! Records carry the entries of a service with all their fields, and cards describe own models.
use proptest::prelude::*;
use serde_json::{Value, json};
use straightway_mirrors::record::{
    ArtifactRecord, CardError, PageMergeMode, RecordKind, RecordedFile, ServiceEntry,
    card_description, file_table, hub_response,
};
use straightway_mirrors::{Algorithm, Digest, HubRequest, UpstreamLocation, find_preset};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
const WHEEL: &str = "a-1-py3-none-any.whl";
const CARD: &str = "---\npipeline_tag: fill-mask\nlanguage: &all [no, en]\ntags: é\nbase_model:\n- org/base\nnew: {of: *all, n: 1, s: '1'}\n---\ntext\n";

/// The record of a version with one file, after a trip through JSON.
fn record(kind: RecordKind, version: &str, file: &str, pages: &[(&str, String)]) -> ArtifactRecord {
    let rules = kind.rules();
    let files = vec![(
        file.to_owned(),
        RecordedFile::new(file.to_owned(), 3, Digest::zero(rules.algorithm(None))),
    )];
    let pages: Vec<_> =
        pages.iter().map(|(path, page)| ((*path).to_owned(), page.clone().into_bytes())).collect();
    let described =
        rules.describe(ArtifactRecord::new(kind, "a".into(), version.into()), files, &pages, &[]);
    serde_json::from_str(&serde_json::to_string(&described[0]).unwrap()).unwrap()
}

fn page_with(records: &[ArtifactRecord], last: Option<&str>, accept: &str) -> String {
    let rules = records[0].kind.rules();
    let mut page = rules.page("a", &rules.list_path(&records[0]).unwrap()).unwrap();
    assert!(last.is_none_or(|last| page.read(last.as_bytes(), "")));
    for record in records {
        page.add(
            record,
            &record.files[0],
            record.files[0].name.clone(),
            &["next"],
            PageMergeMode::Override,
        );
    }
    page.write(accept).unwrap().into_body()
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

fn npm_version(number: &str, entry: &Value) -> ArtifactRecord {
    record(
        RecordKind::Npm,
        number,
        "a.tgz",
        &[("a", json!({ "versions": { number: entry } }).to_string())],
    )
}

fn python_pages() -> (Value, String) {
    let sha256 = Digest::zero(Algorithm::Sha256).hex();
    let link = json!({
        "filename": WHEEL, "url": WHEEL, "hashes": { "sha256": sha256, "md5": "ab" }, "size": 3, "yanked": false, "requires-python": null,
        "provenance": "https://a.example/p", "new": [{ "a": 1 }],
    });
    let json = json!({
        "meta": { "api-version": "1.4" }, "name": "a", "project-status": { "status": "archived" }, "files": [link], "versions": ["1"],
    });
    let html = format!(
        "<meta name=\"pypi:project-status\" content=\"archived\">\n<a href=\"{WHEEL}#sha256={sha256}\" data-new=\"&lt;\" rel=\"b\">"
    );
    (json, html)
}

#[test]
fn both_forms_of_a_python_page_keep_all_fields() {
    let (json, html) = python_pages();
    let release = [record(
        RecordKind::PyPi,
        "1",
        WHEEL,
        &[("simple/a/", json.to_string()), ("simple/a/", html.clone())],
    )];
    assert_eq!(parsed(&page_with(&release, None, "+json")), json);
    let kept = [record(RecordKind::PyPi, "2", "a-2.zip", &[])];
    for written in [page_with(&release, None, ""), page_with(&kept, Some(&html), "")] {
        assert!(html.lines().all(|tag| written.contains(tag)), "{written}");
    }
    let mut completed = parsed(&page_with(&kept, Some(&json.to_string()), "+json"));
    assert_eq!(completed["files"].as_array_mut().unwrap().pop().unwrap()["filename"], "a-2.zip");
    assert_eq!(completed["versions"].as_array_mut().unwrap().pop().unwrap(), "2");
    assert_eq!(completed, json);
}

#[test]
fn one_form_of_a_python_page_gives_the_other() {
    let (json, html) = python_pages();
    let written = |page: String, accept| {
        page_with(&[record(RecordKind::PyPi, "1", WHEEL, &[("simple/a/", page)])], None, accept)
    };
    let from_json = written(json.to_string(), "");
    assert!(
        from_json.contains("content=\"archived\"") && from_json.contains("data-provenance="),
        "{from_json}"
    );
    let from_html = parsed(&written(html.clone(), "+json"));
    assert_eq!(
        [&from_html["project-status"]["status"], &from_html["files"][0]["new"]],
        ["archived", "<"]
    );
    let reduced = written(html.replace(" rel", " onclick=x data-dist-info-metadata=true rel"), "");
    assert!(!reduced.contains("onclick") && !reduced.contains("metadata"), "{reduced}");
}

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
fn only_a_well_formed_integrity_stays() {
    let listed = |stated: Value| {
        let version = npm_version("1.0.0", &json!({ "dist": { "integrity": stated } }));
        parsed(&page_with(&[version], None, ""))["versions"]["1.0.0"]["dist"]["integrity"].take()
    };
    let sha1 = format!("sha1-{}=", "A".repeat(27));
    let actual = format!("sha512-{}==", "A".repeat(86));
    for right in [format!("{sha1} {actual}"), sha1] {
        assert_eq!(listed(json!(right)), right);
    }
    for wrong in [json!(null), json!(""), json!("sha1-AA=="), json!(format!("x{actual}"))] {
        assert_eq!(listed(wrong), actual);
    }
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

#[test]
fn tags_of_npm_move_in_the_order_of_semver() {
    let order = [
        "0.9",
        "1.0.0-2",
        "1.0.0-beta.2",
        "1.0.0-beta.11",
        "1.0.0-rc.1",
        "1.0.0",
        "1.9.0+a-b",
        "2.0.0-rc.1",
    ];
    let tags = |pair: [&str; 2]| {
        parsed(&page_with(&pair.map(|number| npm_version(number, &json!({}))), None, ""))["dist-tags"].take()
    };
    for pair in order.windows(2) {
        assert_eq!(
            [&tags([pair[0], pair[1]])["next"], &tags([pair[1], pair[0]])["next"]],
            [pair[1]; 2]
        );
    }
    assert_eq!(tags([order[6], order[7]])["latest"], order[6]);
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
