//! The bodies that pass as reads at endpoints that take writes too.
use proptest::prelude::*;
use straightway_mirrors::ReadOnlyPost;

proptest! {
    #[test]
    fn a_checked_call_has_no_method_but_search(
        call in "(<methodName>(search|remove)</methodName>|<!--|-->|<methodCall>|<params/>|.){0,6}",
    ) {
        if let Some((_, checked)) = ReadOnlyPost::XmlRpc.checked_body(call.as_bytes()) {
            let start = "<?xml version='1.0'?>\n<methodCall>\n<methodName>search</methodName>";
            prop_assert!(checked.starts_with(start) && !checked.contains("remove"));
        }
    }
}
