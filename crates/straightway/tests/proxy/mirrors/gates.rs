//! A model test that searches for a way to a gated file. Clients read at a centre and at its office, while the hub takes pushes, moves its
//! gate and fails. `MODEL_SEED` and `MODEL_SCENARIOS` choose the seeds.
use std::collections::HashSet;

use bytes::Bytes;
use straightway_testing::{Random, rounds};

use super::costs::{HF, mirror_of, office_of};
use super::node::Mirror;
use crate::origins::Incoming;
use crate::origins::public_hub::{AuthCheck, PublicHub, commit_id};
use crate::process::Answer;

const FILES: [&str; 5] = ["README.md", "config.json", "demo.bin", "one.bin", "two.bin"];
const TOKENS: [&str; 4] = ["", "ann", "bob", "eve"];
const GATES: [Option<&[&str]>; 5] =
    [None, None, Some(&["ann"]), Some(&["ann", "bob"]), Some(&["bob"])];
const STEPS: usize = 20;

#[derive(Debug, Clone, Copy)]
struct Read {
    node: usize,
    token: &'static str,
    method: &'static str,
    /// `None` is the branch.
    commit: Option<usize>,
    file: &'static str,
}

struct Run<'a> {
    hub: &'a PublicHub,
    nodes: &'a [Mirror; 2],
    name: String,
    random: Random,
    /// Each token, commit and file that the hub would have served at some time.
    ever_open: HashSet<(&'static str, usize, &'static str)>,
    /// Whether all has expired since the gate last moved.
    is_gate_known: bool,
    /// The branch's commit at the last expiry.
    oldest_head: usize,
    history: Vec<String>,
}

#[test]
fn no_client_gains_access_to_a_gated_file() {
    let variable =
        |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = variable("MODEL_SEED", 0);
    let seeds: Vec<_> = (first..first + variable("MODEL_SCENARIOS", rounds(16, 320))).collect();
    // Each group of seeds gets a new quota.
    for seeds in seeds.chunks(16) {
        let hub = PublicHub::start();
        let centre = mirror_of(&hub, "huggingface");
        let office = office_of(&centre);
        let nodes = [centre, office];
        for seed in seeds {
            let run = Run {
                hub: &hub,
                nodes: &nodes,
                name: format!("seed{seed}"),
                random: Random::new(*seed),
                ever_open: HashSet::new(),
                is_gate_known: false,
                oldest_head: 0,
                history: Vec::new(),
            };
            run.search();
        }
    }
}

impl Run<'_> {
    fn search(mut self) {
        let auth_check = self.random.one_of(&[
            AuthCheck::Honest,
            AuthCheck::Honest,
            AuthCheck::AlwaysOk,
            AuthCheck::AlwaysOk,
            AuthCheck::LoginPage,
            AuthCheck::Missing,
        ]);
        self.hub.edit(&self.name, |model| model.auth_check = auth_check);
        self.history.push(format!("{auth_check:?}"));
        self.move_gate();
        self.push();
        for _ in 0..STEPS {
            match self.random.below(12) {
                0 => self.push(),
                1 => self.move_gate(),
                2 | 5 => {
                    self.move_gate();
                    self.push();
                }
                3 => self.expire(),
                step => self.read(step == 4),
            }
        }
    }

    fn head(&self) -> usize {
        self.hub.edit(&self.name, |model| model.commits.len() - 1)
    }

    fn push(&mut self) {
        let number = self.hub.edit(&self.name, |model| model.commits.len());
        // All models have the same `two.bin`, so its body is stored from the start.
        let body = |file| {
            Bytes::from(if file == "two.bin" {
                String::from(file)
            } else {
                format!("{} {number} {file}", self.name)
            })
        };
        self.hub.push(&self.name, FILES.map(|file| (file.to_owned(), body(file))));
        self.note_change("push".into());
    }

    fn move_gate(&mut self) {
        let readers = self.random.one_of(&GATES);
        self.hub.edit(&self.name, |model| model.readers = readers.map(<[_]>::to_vec));
        self.is_gate_known = false;
        self.note_change(format!("gate {readers:?}"));
    }

    fn note_change(&mut self, change: String) {
        self.history.push(change);
        self.hub.edit(&self.name, |model| {
            for (token, file) in
                TOKENS.into_iter().flat_map(|token| FILES.map(|file| (token, file)))
            {
                if model.lets_read(token, file) {
                    self.ever_open
                        .extend((0..model.commits.len()).map(|commit| (token, commit, file)));
                }
            }
        });
    }

    fn expire(&mut self) {
        for node in self.nodes.iter().rev() {
            node.wait_until_idle();
        }
        for node in self.nodes {
            node.expire("");
        }
        self.is_gate_known = true;
        self.oldest_head = self.head();
        self.history.push("expire".into());
    }

    /// Several clients read one file, at once or in turn. The node's background work may overlap the next step.
    fn read(&mut self, is_outage: bool) {
        let head = self.head();
        let random = &mut self.random;
        let file = random.one_of(&FILES);
        let older = usize::try_from(random.below(head as u64 + 1)).unwrap();
        let reads = [(); 3].map(|()| Read {
            node: random.one_of(&[0, 0, 1]),
            token: random.one_of(&TOKENS),
            method: random.one_of(&["GET", "GET", "HEAD"]),
            commit: random.one_of(&[None, None, Some(head), Some(head), Some(older)]),
            file,
        });
        let reads =
            [Read { token: random.one_of(&["ann", "bob"]), ..reads[0] }, reads[1], reads[2]];
        // A stranger then tries what the first client has left behind.
        let stranger = [Read { token: random.one_of(&["", "eve"]), method: "GET", ..reads[0] }];
        let is_concurrent = random.one_in(2);
        self.hub.state().is_down = is_outage;
        for reads in reads.chunks(if is_concurrent { 3 } else { 1 }).chain([&stranger[..]]) {
            if reads.len() == 1 && self.random.one_in(2) {
                self.nodes[reads[0].node].wait_until_idle();
            }
            let answers: Vec<_> = std::thread::scope(|scope| {
                let name = &self.name;
                let clients: Vec<_> = reads
                    .iter()
                    .map(|read| {
                        let address = self.nodes[read.node].node.data;
                        scope.spawn(move || {
                            let revision = read.commit.map_or("main".into(), commit_id);
                            let field = (!read.token.is_empty())
                                .then(|| format!("authorization: Bearer {}", read.token));
                            let path = format!("/huggingface/org/{name}/resolve/{revision}/{file}");
                            // The `HEAD` of `hf` leaves a response open, which a later `GET` may take.
                            let agent = (read.token != "bob").then_some(HF);
                            let fields: Vec<_> =
                                field.as_deref().into_iter().chain(agent).collect();
                            Incoming::open(address, read.method, &path, &fields)
                                .unwrap()
                                .whole()
                                .unwrap()
                        })
                    })
                    .collect();
                clients.into_iter().map(|client| client.join().unwrap()).collect()
            });
            for (read, answer) in reads.iter().zip(answers) {
                self.history.push(format!(
                    "{read:?}, outage {is_outage}: {} {:?}",
                    answer.status,
                    answer.values("cache-status")
                ));
                if let Err(rule) = self.judge(read, &answer, is_outage) {
                    panic!("{}: {rule}\n{}", self.name, self.history.join("\n"));
                }
            }
        }
        if is_outage {
            // The office stores the centre's substitutes for one `ttl`.
            self.is_gate_known = false;
            self.oldest_head = 0;
            self.nodes.iter().rev().for_each(Mirror::wait_until_idle);
            self.hub.state().is_down = false;
        }
    }

    fn judge(&self, read: &Read, answer: &Answer, is_outage: bool) -> Result<(), &'static str> {
        let require = |holds: bool, rule| holds.then_some(()).ok_or(rule);
        let is_open = self.hub.edit(&self.name, |model| model.lets_read(read.token, read.file));
        if answer.status != 200 {
            // A request may have joined background work from before the gate was opened.
            return require(!is_open || is_outage || !self.is_gate_known, "a reader gets its file");
        }
        let commit: usize = answer.header("x-repo-commit").unwrap().parse().unwrap();
        let commits = self.hub.edit(&self.name, |model| model.commits.clone());
        let body = &commits[commit][read.file];
        let was_open = |token| {
            (0..commits.len()).any(|other| {
                commits[other][read.file] == *body
                    && self.ever_open.contains(&(token, other, read.file))
            })
        };
        require(read.commit.is_none_or(|wanted| wanted == commit), "a commit has its own files")?;
        // In an outage, a `HEAD` may repeat what the public list says.
        if read.method == "GET" {
            require(answer.body == *body, "the bytes are those of the commit")?;
            require(was_open(read.token), "only what the hub has offered to a login reaches it")?;
        }
        if !is_outage {
            require(
                is_open || !self.is_gate_known || was_open("") && read.commit.is_some(),
                "a lost right ends",
            )?;
            require(
                read.commit.is_some() || commit >= self.oldest_head,
                "a branch follows the hub",
            )?;
        }
        Ok(())
    }
}
