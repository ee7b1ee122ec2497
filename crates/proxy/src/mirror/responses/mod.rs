//! The form of a client's response, and what its reuse depends on.
mod assembly;
mod local_answers;
mod reuse;
mod served_index;

pub(crate) use self::assembly::{
    GeneratedFromList, HasOnlyXetHash, OtherFormatEtag, SERVICE_STATUS, as_client, finish,
    grants_access, join_name_and_body, local_response, set_body, to_stale_response,
};
pub(crate) use self::local_answers::{answer_without_origin, refuse, stand_in};
pub(crate) use self::reuse::{ResponseDependencies, RewrittenFromStore};
pub(crate) use self::served_index::ServedIndex;
