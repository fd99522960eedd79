//! The file that makes a repository exist.

use serde_json::json;

use super::{Id, PACK_SIZE, TREE_PACK_SIZE};

/// Of the polynomial with which restic cuts chunks.
const DEGREE: u32 = 53;

/// A new configuration. skep cuts chunks in another way, but restic checks the polynomial. The sizes of packs are for
/// rustic, which reads them when it prunes.
pub fn new_config() -> Vec<u8> {
    let candidates = std::iter::repeat_with(|| rand::random::<u64>() >> (64 - DEGREE) | 1 << DEGREE | 1);
    let polynomial = candidates.into_iter().find(|candidate| is_irreducible(*candidate)).unwrap_or_default();
    let config = json!({
        "version": 2, "id": Id(rand::random()), "chunker_polynomial": format!("{polynomial:x}"),
        "datapack_size": PACK_SIZE, "datapack_growfactor": 0, "treepack_size": TREE_PACK_SIZE, "treepack_growfactor": 0,
    });
    config.to_string().into_bytes()
}

/// Rabin's test over GF(2), for a prime degree: the polynomial has no root, and divides x^(2^degree) - x.
fn is_irreducible(polynomial: u64) -> bool {
    const X: u64 = 0b10;
    let square = |value: u64| {
        (0..DEGREE).rev().fold(0, |product: u64, bit| {
            let doubled = product << 1;
            let reduced = if doubled >> DEGREE == 1 { doubled ^ polynomial } else { doubled };
            if value >> bit & 1 == 1 { reduced ^ value } else { reduced }
        })
    };
    polynomial & 1 == 1 && polynomial.count_ones() % 2 == 1 && (0..DEGREE).fold(X, |power, _| square(power)) == X
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_product_is_not_irreducible() {
        // The polynomial of restic's documentation, and x^53 + x^6 + x^2 + x + 1 of the tables.
        assert!(is_irreducible(0x25_b468_838d_cb75) && is_irreducible(1 << 53 | 0b100_0111));
        // (x^2 + x + 1)(x^51 + x^3 + 1), which has no root.
        let factor: u64 = 1 << 51 | 0b1001;
        assert!(!is_irreducible(factor ^ factor << 1 ^ factor << 2));
    }
}
