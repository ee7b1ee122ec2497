//! The check of the fuzz target `stored`, on its corpus and on seeded mutations of it.
mod checks;
#[cfg(target_os = "linux")]
mod slices;

use std::path::Path;

use straightway_testing::Random;

#[test]
fn damaged_attributes_are_refused_or_usable() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/stored");
    let mut decoded = 0;
    for file in std::fs::read_dir(folder).expect("the corpus") {
        let sound = std::fs::read(file.expect("an entry").path()).expect("read");
        assert!(checks::attributes(&sound), "{sound:?}");
        for seed in 0..1000 {
            let mut bytes = sound.clone();
            let mut random = Random::new(seed);
            for _ in 0..=random.below(3) {
                let at = usize::try_from(random.below(bytes.len() as u64)).expect("an index");
                match random.below(8) {
                    0 => bytes.truncate(at + 1),
                    1..=2 => bytes[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff),
                    3 => bytes[at] = 0,
                    _ => bytes[at] ^= 1 << random.below(8),
                }
            }
            decoded += usize::from(checks::attributes(&bytes));
        }
    }
    assert!(decoded > 1000, "only {decoded} mutations got past the decoders");
}
