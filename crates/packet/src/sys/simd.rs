//! The checksum's inner loop, compiled for the widest vectors that the processor is found to have.

/// The sum of the native-endian 32-bit words of the blocks.
pub(crate) fn sum_blocks(blocks: &[[u8; 64]]) -> u64 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { sum_avx2(blocks) };
    }
    sum_portable(blocks)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "avx2")]
fn sum_avx2(blocks: &[[u8; 64]]) -> u64 {
    sum_portable(blocks)
}

/// Sums the 32-bit words of `blocks`. It adds up whole 64-bit words and, separately, their upper halves. The sum of the lower halves then
/// follows by subtraction. This takes fewer vector instructions than widening each 32-bit word.
#[inline(always)]
#[expect(
    clippy::inline_always,
    reason = "it gets the instruction set of its caller only if inlined"
)]
fn sum_portable(blocks: &[[u8; 64]]) -> u64 {
    let mut pairs = 0u64;
    let mut upper = 0u64;
    for pair in blocks.as_flattened().as_chunks::<8>().0 {
        let pair = u64::from_ne_bytes(*pair);
        pairs = pairs.wrapping_add(pair);
        upper += pair >> 32;
    }
    pairs.wrapping_sub(upper << 32) + upper
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instruction_set_keeps_all_carries() {
        for count in [0, 1, 5, 1024] {
            let blocks = vec![[0xff; 64]; count];
            let expected = 16 * count as u64 * u64::from(u32::MAX);
            assert_eq!((sum_blocks(&blocks), sum_portable(&blocks)), (expected, expected));
        }
    }
}
