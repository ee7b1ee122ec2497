//! A registry whose only layer is the data file, and nodes that mirror it.
use std::path::PathBuf;
use std::process::Command;
use std::{fs, io};

use crate::client::{RequestKind, RequestPattern};
use crate::data::{GIB, MIB};
use crate::engines;
use crate::network::{SERVER, output};
use crate::rig::Rig;
use crate::server::Server;

pub const MEMBERS: u16 = 3;

pub struct Registry<'a> {
    /// The registry's server, which must not be suspended while a mirror is used.
    pub server: Server,
    rig: &'a Rig,
    /// The path of the layer, without its leading slash.
    layer_path: String,
    /// The log with the length of each body that the registry has sent.
    log: PathBuf,
}

impl<'a> Registry<'a> {
    pub fn start(rig: &'a Rig) -> io::Result<Self> {
        let hashed = output(Command::new("openssl").args(["sha256", "-r"]).arg(rig.path("data")))?;
        let digest = hashed.split(' ').next().unwrap_or_default();
        let home = rig.new_home()?;
        Ok(Self {
            rig,
            layer_path: format!("v2/team/app/blobs/sha256:{digest}"),
            log: home.folder.path().join("sent"),
            server: engines::nginx_with_layer(home, 8170, None)?,
        })
    }

    pub fn layer(&self) -> RequestPattern<'_> {
        let whole = RequestPattern::get(&self.layer_path, self.rig.options.data_bytes, 1);
        RequestPattern { kind: RequestKind::Path, ..whole }
    }

    /// Fails if the registry sends bytes of the layer during `work`. A mirror may still ask it who has access.
    pub fn unused_by<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        fs::write(&self.log, "")?;
        let result = work()?;
        match fs::read_to_string(&self.log)?.lines().flat_map(str::parse::<u64>).sum() {
            0..MIB => Ok(result),
            sent => Err(io::Error::other(format!("{sent} stored bytes were fetched again"))),
        }
    }

    /// Starts a node with an empty cache. `number` chooses its ports.
    pub fn mirror(&self, number: u16, flags: &[&str]) -> io::Result<Server> {
        let port = mirror_port(number);
        // A cache of up to 1 GiB would have no frames.
        let arguments = format!(
            "serve --cache cache --size {} --workers 1 --listen {SERVER}:{port} --admin 127.0.0.1:{} --insecure \
             --mirror docker=http://127.0.0.1:{}",
            (4 * self.rig.options.data_bytes).max(GIB + 256 * MIB),
            port + 1,
            self.server.port
        );
        let binary = self.rig.options.binary.to_string_lossy();
        let words = [&[&*binary], &arguments.split(' ').collect::<Vec<_>>()[..], flags].concat();
        Server::start(self.rig.new_home()?, &words, port, 1, "READY")
    }

    /// Starts a cluster of mirrors, and waits until all vote. They stay awake, because stopped members would lose their leases.
    pub fn cluster(&self) -> io::Result<Vec<Server>> {
        let mut members = Vec::new();
        for number in 0..MEMBERS {
            let listen = format!("--cluster-listen={SERVER}:{}", mirror_port(number) + 2);
            let entry = match members.first() {
                None => "--cluster".into(),
                Some(first) => format!("--join={}", self.ticket(first)?),
            };
            let member = self.mirror(number, &[&listen, &entry])?;
            member.resume();
            members.push(member);
        }
        for member in &members {
            member.wait("see all voters", || {
                let status = self.command(member, &["cluster", "status", "--json"])?;
                let members = status.split_once("\"members\"").unwrap_or_default().1;
                let roles = strings_of(members.rsplit_once(']').unwrap_or_default().0, "role");
                let voters = roles.filter(|role| ["leader", "follower"].contains(role));
                Ok(voters.count() >= MEMBERS.into())
            })?;
        }
        Ok(members)
    }

    /// Stores the layer through a mirror that is not suspended.
    pub fn warm(&self, mirror: &Server, flags: &[&str]) -> io::Result<()> {
        let path = format!("/{}", self.layer_path);
        self.command(mirror, &[&["warm", &path], flags].concat()).map(drop)
    }

    fn ticket(&self, member: &Server) -> io::Result<String> {
        let json = self.command(member, &["cluster", "ticket", "--json"])?;
        let ticket = strings_of(&json, "ticket").next().map(String::from);
        ticket.ok_or_else(|| io::Error::other(format!("no ticket in {json:?}")))
    }

    fn command(&self, mirror: &Server, words: &[&str]) -> io::Result<String> {
        output(
            Command::new(&self.rig.options.binary)
                .arg(format!("--url=http://{SERVER}:{}", mirror.port))
                .arg(format!("--admin-url=http://127.0.0.1:{}", mirror.port + 1))
                .args(words),
        )
    }
}

fn mirror_port(number: u16) -> u16 {
    8200 + 10 * number
}

/// The values of all fields of this name, which must be strings without escapes.
fn strings_of<'a>(json: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    let pieces = json.split('"');
    pieces.clone().zip(pieces.skip(2)).filter(move |(key, _)| *key == name).map(|(_, value)| value)
}
