//! The target for certificate chains, which any client can send before it is authenticated.

use kelson_shared::tls::testing::{check_chain, valid_chain};

use super::Input;

/// Most certificates in a chain.
const CHAIN_MAX: usize = 6;

/// Edits a valid chain as `bytes` direct, and presents it.
pub(super) fn chain(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let mut chain = valid_chain().to_vec();
    while !input.is_empty() {
        let place = input.below(chain.len());
        let at = usize::from(input.number()) % (chain[place].len() + 1);
        match input.below(6) {
            // A copy lets a changed certificate stand beside its original.
            0 if chain.len() < CHAIN_MAX => chain.push(chain[place].clone()),
            1 => chain.swap(0, place),
            2 => drop(chain[place].splice(at..at, input.bytes(64).iter().copied())),
            3 => {
                let end = (at + input.below(64)).min(chain[place].len());
                chain[place].drain(at..end);
            }
            _ => {
                if let Some(byte) = chain[place].get_mut(at) {
                    *byte ^= input.byte();
                }
            }
        }
    }
    check_chain(&chain[0], &chain[1..]);
}
