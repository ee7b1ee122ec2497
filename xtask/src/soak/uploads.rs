//! Stores, reads and deletes objects of the nodes themselves, and checks that no replaced or deleted version returns.
use std::time::Instant;

use straightway_testing::http::{Answer, Client};
use straightway_testing::{DescribedBody, Random};

use super::deployment::Deployment;
use super::report::Report;

const KEYS: usize = 12;
const LENGTHS: [usize; 8] =
    [0, 100, 5000, 65_536, 896 << 10, (896 << 10) + 1, 2_000_000, 3_000_000];

/// The versions that a `GET` of a key may return. A miss is always right, since objects are evicted.
#[derive(Debug, Default, Clone)]
struct Versions {
    acknowledged: Option<u32>,
    /// A `PUT` that failed may still take effect, in a cluster even after a later one.
    unanswered: Vec<u32>,
}

pub(super) fn run(deployment: &Deployment, report: &Report, mut random: Random) {
    let mut keys = vec![Versions::default(); KEYS];
    let mut version = 0;
    while report.pause_about(400, &mut random) {
        let key = usize::try_from(random.below(KEYS as u64)).unwrap_or_default();
        let path = format!("/own/{key}");
        let versions = &mut keys[key];
        let node = deployment.pick(&mut random);
        let ask = |method: &str, header: (&str, &str), body: Option<&[u8]>, expected: &[u16]| {
            let began = Instant::now();
            let result = Client::connect(node.data)
                .and_then(|mut client| client.request(method, &path, &[header], body));
            deployment.accept(
                result,
                expected,
                began,
                format_args!("{method} {path} to {}", node.name),
                report,
            )
        };
        let newest = ("consistency", "linearizable");
        match random.below(10) {
            0..3 => {
                version += 1;
                let media_type = format!("version/{version}");
                let body = DescribedBody::new(&path, version).part(0, len(version));
                if ask("PUT", ("content-type", &media_type), Some(&body), &[201, 204]).is_some() {
                    report.count("own objects stored");
                    versions.acknowledged = Some(version);
                } else {
                    versions.unanswered.push(version);
                }
            }
            3 => {
                if ask("DELETE", newest, None, &[204, 404]).is_some() {
                    versions.acknowledged = None;
                }
            }
            _ => {
                let found =
                    ask("GET", newest, None, &[200, 404]).filter(|answer| answer.status == 200);
                match found.map(|answer| versions.check(&path, &answer)) {
                    Some(Ok(())) => report.count("own objects checked"),
                    Some(Err(detail)) => report.violation(
                        "wrong own object",
                        format_args!("{path} from {}: {detail}", node.name),
                    ),
                    None => {}
                }
            }
        }
    }
}

impl Versions {
    fn check(&self, path: &str, answer: &Answer) -> Result<(), String> {
        let media_type = answer.header("content-type").unwrap_or_default();
        let version = media_type.strip_prefix("version/").and_then(|text| text.parse().ok());
        let version = version.filter(|version| {
            self.acknowledged == Some(*version) || self.unanswered.contains(version)
        });
        let version = version.ok_or_else(|| format!("{media_type} is none of {self:?}"))?;
        if answer.body.len() != len(version) {
            return Err(format!("{} bytes, not {}", answer.body.len(), len(version)));
        }
        DescribedBody::new(path, version).check(0, &answer.body)
    }
}

fn len(version: u32) -> usize {
    Random::new(version.into()).one_of(&LENGTHS)
}
