//! What the table of a project's page says about its files.
use crate::ReleaseDate::{At, Unknown};
use crate::record::RecordKind::PyPi;
use crate::tests::release_tables::read;

#[test]
fn each_python_file_has_its_own_date() {
    for page in [
        r#"{"files": [{"url": "/a.whl", "upload-time": "1970-01-01T00:00:01.000001Z"}, {"url": "/b.whl", "upload-time": null}]}"#,
        r#"<a href="/a.whl#sha256=0" data-upload-time="1970-01-01T00:00:01Z">a</a><a href="/b.whl">b</a>"#,
    ] {
        let list = read(PyPi, page.as_bytes(), 5);
        let dates: Vec<_> = list.names().into_iter().map(|name| list.date_of(name)).collect();
        assert_eq!(dates, [At(1000), Unknown], "{page}");
    }
}

#[test]
fn a_python_file_has_the_same_row_in_both_forms() {
    let sha256 = "ab".repeat(32);
    for page in [
        format!("<a href='a-1%2B2.zip#sha256={sha256}' data-yanked data-core-metadata='true'>"),
        format!(
            r#"{{"files": [{{"url": "a-1%2B2.zip", "hashes": {{"sha256": "{sha256}"}}, "yanked": "old", "core-metadata": false, "dist-info-metadata": true}}]}}"#
        ),
    ] {
        let table = read(PyPi, page.as_bytes(), 5);
        let row = table.entry("a-1+2.zip").unwrap();
        assert_eq!(
            (row.link().unwrap(), row.digest().unwrap().hex()),
            ("a-1%2B2.zip".to_owned(), sha256.clone())
        );
        assert!(row.is_yanked() && row.has_metadata(), "{page}");
    }
}
