//! Answers that do not fit into one call. The member that has made one holds it until the other has fetched all its parts.
//!
//! Each part begins with the number of the answer and with its whole length, both as eight bytes.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use straightway_cluster::Cluster;
use straightway_cluster::catalogue::Member;
use straightway_cluster::net::MAX_CALL_BYTES;

use super::questions::{MissingMember, Question, call};

const PART_BYTES: usize = MAX_CALL_BYTES - 16;
/// Longest answer.
const MAX_ANSWER_BYTES: usize = 1 << 30;
/// Answers that are held at a time. A further one takes the place of the oldest.
const MAX_HELD: usize = 16;
/// An answer is dropped after this time, because its reader may have left.
const LIFETIME: Duration = Duration::from_mins(1);

static HELD: Mutex<VecDeque<(u64, Bytes)>> = Mutex::new(VecDeque::new());

/// The first part of an answer.
pub(super) fn first_part(answer: Bytes) -> Result<Bytes, String> {
    let number = getrandom::u64().map_err(|error| error.to_string())?;
    let first = part(number, &answer, 0);
    if answer.len() > PART_BYTES {
        let mut held = HELD.lock();
        if held.len() == MAX_HELD {
            held.pop_front();
        }
        held.push_back((number, answer));
        tokio::spawn(async move {
            tokio::time::sleep(LIFETIME).await;
            HELD.lock().retain(|(own, _)| *own != number);
        });
    }
    Ok(first)
}

/// The answer to [`Question::Part`].
pub(super) fn later_part(number: u64, offset: usize) -> Result<Bytes, String> {
    let mut held = HELD.lock();
    let found = held.iter().find(|(own, _)| *own == number).map(|(_, answer)| answer.clone());
    let answer = found.ok_or("it has dropped its answer, because too many were asked for")?;
    if answer.len().saturating_sub(offset) <= PART_BYTES {
        held.retain(|(own, _)| *own != number);
    }
    Ok(part(number, &answer, offset))
}

fn part(number: u64, answer: &[u8], offset: usize) -> Bytes {
    let rest = answer.get(offset..).unwrap_or_default();
    let len = answer.len() as u64;
    [&number.to_le_bytes(), &len.to_le_bytes(), &rest[..rest.len().min(PART_BYTES)]].concat().into()
}

/// Asks a question whose answer comes in parts. `patience` holds for each of them.
pub(super) async fn ask_at_length<A: DeserializeOwned>(
    cluster: &Cluster,
    member: &Member,
    question: &Question,
    patience: Duration,
) -> Result<A, MissingMember> {
    let missing = |reason| MissingMember { id: member.id, name: member.name.clone(), reason };
    let (mut whole, mut part) = (Vec::new(), call(cluster, member, question, patience).await?);
    loop {
        let head = part.try_get_u64_le().ok().zip(part.try_get_u64_le().ok());
        let head = head.filter(|(_, len)| *len <= MAX_ANSWER_BYTES as u64 && !part.is_empty());
        let (number, len) =
            head.ok_or_else(|| missing("its answer is too long, or cut off".to_owned()))?;
        whole.extend_from_slice(&part);
        if whole.len() as u64 >= len {
            return serde_json::from_slice(&whole)
                .map_err(|error| missing(format!("its answer cannot be read: {error}")));
        }
        part = call(cluster, member, &Question::Part { number, offset: whole.len() }, patience)
            .await?;
    }
}
