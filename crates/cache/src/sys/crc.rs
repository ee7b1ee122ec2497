//! CRC-32C of a 64 KiB chunk, for x86 CPUs that have 256-bit but not 512-bit carry-less multiplication.
//!
//! On these CPUs, `crc-fast` uses only 128-bit registers and takes twice as long. This code folds one half of the chunk by multiplication.
//! Meanwhile the `crc32` instruction, which uses another execution port, processes the other half in four streams. The method follows
//! Intel's "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction".
use std::arch::x86_64::{
    __m256i, _mm_clmulepi64_si128, _mm_crc32_u64, _mm_cvtsi64_si128, _mm_cvtsi128_si64,
    _mm256_clmulepi64_epi128, _mm256_extract_epi64, _mm256_set_epi64x, _mm256_setzero_si256,
    _mm256_xor_si256,
};

const CHUNK_BYTES: usize = 64 * 1024;
/// Size of a 256-bit SIMD register in bytes. Each `crc32` stream also consumes this many bytes per loop iteration.
const BLOCK_BYTES: usize = 32;
/// Number of independent CRCs that the `crc32` instruction computes in parallel.
const STREAMS: usize = 4;
/// Number of SIMD registers folded per loop iteration.
const LANES: usize = 4;
const ROUNDS: usize = CHUNK_BYTES / BLOCK_BYTES / (STREAMS + LANES);
/// Castagnoli's polynomial, with the lowest power in the highest bit.
const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// The CRC folding constants that advance the low and the high half of a 128-bit lane by one loop iteration.
const FOLD: [i64; 2] = [shift(LANES * BLOCK_BYTES + 8), shift(LANES * BLOCK_BYTES)];
/// The constants that shift each parallel stream's CRC to the end of the chunk, so that the CRCs can be combined.
const TO_END: [i64; STREAMS] = [to_end(0), to_end(1), to_end(2), to_end(3)];

/// Computes the CRC-32C of one 64 KiB chunk. Returns `None` if `bytes` has another length, or if `crc-fast` should be used on this CPU.
pub(crate) fn of_chunk(bytes: &[u8]) -> Option<u32> {
    let chunk = bytes.try_into().ok()?;
    if is_x86_feature_detected!("avx512vl") { None } else { if_supported(chunk) }
}

fn if_supported(chunk: &[u8; CHUNK_BYTES]) -> Option<u32> {
    let is_supported = is_x86_feature_detected!("avx2") && is_x86_feature_detected!("vpclmulqdq");
    // SAFETY: the processor has the features that the function is compiled for. It has no other requirement.
    is_supported.then(|| unsafe { checksum(chunk) })
}

#[target_feature(enable = "avx2,vpclmulqdq")]
#[expect(clippy::cast_possible_truncation, reason = "`crc32` returns 32 bits in a word")]
fn checksum(chunk: &[u8; CHUNK_BYTES]) -> u32 {
    let (streamed, folded) = chunk.as_chunks::<BLOCK_BYTES>().0.split_at(STREAMS * ROUNDS);
    let fold = _mm256_set_epi64x(FOLD[1], FOLD[0], FOLD[1], FOLD[0]);
    let mut lanes = [_mm256_setzero_si256(); LANES];
    let mut sums = [u64::from(u32::MAX), 0, 0, 0];
    for round in 0..ROUNDS {
        for (index, lane) in lanes.iter_mut().enumerate() {
            let [a, b, c, d] = words(&folded[round * LANES + index]);
            let low = _mm256_clmulepi64_epi128::<0x00>(*lane, fold);
            let high = _mm256_clmulepi64_epi128::<0x11>(*lane, fold);
            *lane = _mm256_xor_si256(_mm256_xor_si256(low, _mm256_set_epi64x(d, c, b, a)), high);
        }
        for (index, sum) in sums.iter_mut().enumerate() {
            *sum = append(*sum, words(&streamed[index * ROUNDS + round]));
        }
    }
    let mut total = 0;
    for lane in lanes {
        total = append(total, words_of_lane(lane));
    }
    for (sum, factor) in sums.into_iter().zip(TO_END) {
        let sum = _mm_cvtsi64_si128(sum.cast_signed());
        let factor = _mm_cvtsi64_si128(factor);
        let product = _mm_cvtsi128_si64(_mm_clmulepi64_si128::<0>(sum, factor));
        total ^= _mm_crc32_u64(0, product.cast_unsigned());
    }
    !(total as u32)
}

#[target_feature(enable = "sse4.2")]
fn append(mut sum: u64, words: [i64; 4]) -> u64 {
    for word in words {
        sum = _mm_crc32_u64(sum, word.cast_unsigned());
    }
    sum
}

fn words(block: &[u8; BLOCK_BYTES]) -> [i64; 4] {
    std::array::from_fn(|index| i64::from_le_bytes(block.as_chunks().0[index]))
}

#[target_feature(enable = "avx2")]
fn words_of_lane(lane: __m256i) -> [i64; 4] {
    [
        _mm256_extract_epi64::<0>(lane),
        _mm256_extract_epi64::<1>(lane),
        _mm256_extract_epi64::<2>(lane),
        _mm256_extract_epi64::<3>(lane),
    ]
}

const fn to_end(stream: usize) -> i64 {
    shift(CHUNK_BYTES - (stream + 1) * ROUNDS * BLOCK_BYTES)
}

/// Computes the constant that advances a CRC over `bytes` zero bytes: `x^(8 * bytes - 33) mod POLYNOMIAL`. The carry-less multiplication
/// and its reduction supply the other 33 bits.
const fn shift(bytes: usize) -> i64 {
    let mut power = ONE;
    let mut square = ONE >> 1;
    let mut bits = 8 * bytes - 33;
    while bits > 0 {
        if bits % 2 == 1 {
            power = multiply(power, square);
        }
        square = multiply(square, square);
        bits /= 2;
    }
    power as i64
}

/// The product of two polynomials, modulo [`POLYNOMIAL`].
const fn multiply(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= (left / ONE) * right;
        left <<= 1;
        right = (right >> 1) ^ ((right & 1) * POLYNOMIAL);
    }
    product
}

#[cfg(test)]
#[cfg(not(miri))]
mod tests {
    use crc_fast::CrcAlgorithm::Crc32Iscsi;
    use straightway_testing::random_bytes;

    use super::*;

    #[test]
    fn the_checksum_is_that_of_the_library_at_any_address() {
        let random = random_bytes(1, CHUNK_BYTES + 64);
        let zeros = vec![0; CHUNK_BYTES];
        let ones = vec![0xff; CHUNK_BYTES];
        for bytes in random.windows(CHUNK_BYTES).chain([&zeros[..], &ones[..]]) {
            let Some(sum) = if_supported(bytes.try_into().expect("a chunk")) else {
                return println!("SKIP this processor has no VPCLMULQDQ");
            };
            assert_eq!(u64::from(sum), crc_fast::checksum(Crc32Iscsi, bytes));
        }
        assert_eq!(of_chunk(&random), None);
    }
}
