//! The simplest calls of the codec, `wire` and `packet`, beside what a program would use otherwise. An argument chooses one crate.
mod codec;
mod packet;
mod wire;

fn main() {
    let chosen = std::env::args().nth(1);
    bench_libraries::print_header();
    for (name, run) in [("codec", codec::run as fn()), ("wire", wire::run), ("packet", packet::run)]
    {
        if chosen.as_deref().is_none_or(|chosen| chosen == name) {
            run();
        }
    }
}
