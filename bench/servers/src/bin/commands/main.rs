//! What each command costs for a GiB of a model, beside tools that hash the bytes once or move them once.
//!
//! bench/README.md has the method.
mod node;
mod table;

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::{Command, ExitCode};

use bench_servers::hub::Hub;
use bench_servers::model::{MODEL, Model};
use bench_servers::options::Options;
use bench_servers::sys;
use rustix::fs::{Advice, fadvise};

use crate::node::Mirror;
use crate::table::CostTable;

const SHARDS: u64 = 8;

fn main() -> ExitCode {
    match Options::parse("commands", &["tools", "node"]).and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> io::Result<()> {
    sys::catch_interrupts();
    for bytes in options.sizes_or(&[1 << 30]) {
        let model = Model::new(*bytes, SHARDS);
        let hub = Hub::start(&model);
        let folder = bench_servers::folder(2 * model.bytes());
        let folder = folder.path();
        fs::create_dir(folder.join("model"))?;
        for shard in &model.shards {
            fs::write(folder.join("model").join(&shard.name), &shard.body)?;
        }
        let mut table = CostTable::new(model.bytes());
        for _ in 0..options.rounds {
            if options.includes("tools") {
                measure_tools(&mut table, &model, folder)?;
            }
            if options.includes("node") {
                let start = || Mirror::start(&options.binary, &hub, model.bytes());
                measure_source(&mut table, start()?, folder)?;
                hub.without_transfers(|| measure_destinations(&mut table, start, &model, folder))?;
            }
        }
        table.print();
    }
    Ok(())
}

/// `cat` reads from the disk, and the others from memory.
fn measure_tools(table: &mut CostTable, model: &Model, folder: &Path) -> io::Result<()> {
    let paths: Vec<_> = model.shards.iter().map(|shard| format!("model/{}", shard.name)).collect();
    for path in &paths {
        drop_from_memory(&folder.join(path))?;
    }
    let tools = [
        ("`cat`", "cat", &[][..]),
        ("`openssl dgst -sha256`", "openssl", &["dgst", "-sha256"]),
        ("`tar`", "tar", &["--blocking-factor=2048", "-cf", "model.tar"]),
    ];
    for (row, program, flags) in tools {
        table.run(row, None, Command::new(program).args(flags).args(&paths).current_dir(folder))?;
    }
    fs::remove_file(folder.join("model.tar"))
}

/// Leaves `bundle.tar` in `folder`. Nothing is kept, so the scrubber does not run beside a command.
fn measure_source(table: &mut CostTable, mut node: Mirror, folder: &Path) -> io::Result<()> {
    let commands = [
        ("`warm`", "warm"),
        ("`verify`", "verify"),
        ("`export --verify`", "export --verify -o bundle.tar"),
        ("`export`", "export -o bundle.tar"),
    ];
    for (row, words) in commands {
        // Replacing a file would add the cost of freeing its pages.
        drop(fs::remove_file(folder.join("bundle.tar")));
        node.restart_cold()?;
        let words = format!("{words} huggingface:{MODEL}");
        table.run(row, Some(node.pid()), &mut node.command(&words, folder))?;
    }
    Ok(())
}

fn measure_destinations(
    table: &mut CostTable,
    start: impl Fn() -> io::Result<Mirror>,
    model: &Model,
    folder: &Path,
) -> io::Result<()> {
    let mut node = start()?;
    for row in ["`import`", "`import` of stored files"] {
        table.run(row, Some(node.pid()), &mut node.command("import bundle.tar", folder))?;
        node.restart_cold()?;
    }
    node.compare(MODEL, model)?;
    drop(node);
    fs::remove_file(folder.join("bundle.tar"))?;

    let node = start()?;
    let mut import = node.command("import model --as huggingface:acme/own", folder);
    table.run("`import` of a folder", Some(node.pid()), &mut import)?;
    node.compare("acme/own", model)?;
    drop(node);

    let node = start()?;
    table.measure("`PUT`", Some(node.pid()), || node.put_all(model))
}

fn drop_from_memory(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    file.sync_all()?;
    Ok(fadvise(&file, 0, None, Advice::DontNeed)?)
}
