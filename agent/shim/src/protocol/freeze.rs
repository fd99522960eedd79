//! Messages about pauses, freezes and leases. Times are readings of `CLOCK_BOOTTIME`.
//!
//! They did not raise the protocol's version, because an earlier shim refuses every request of a later version. It
//! answers these with [`UNSUPPORTED`], and continues to serve the others.

use std::collections::BTreeMap;

use prost::Message;

/// The refusal of a request that the shim does not know. Released shims send this text, so it must not change.
pub const UNSUPPORTED: &str = "this shim does not support the request";

#[derive(Clone, PartialEq, Message)]
pub struct Pause {
    #[prost(bool, tag = "1")]
    pub is_paused: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Freeze {
    #[prost(uint64, tag = "1")]
    pub at_most_nanos: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Thaw {}

#[derive(Clone, PartialEq, Message)]
pub struct Leases {
    /// The ends of all leases that the container needs, by volume. The shim keeps a later end that it has.
    #[prost(btree_map = "string, uint64", tag = "1")]
    pub until_nanos: BTreeMap<String, u64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct FrozenSince {
    #[prost(uint64, tag = "1")]
    pub since_nanos: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct FrozenFor {
    #[prost(uint64, tag = "1")]
    pub nanos: u64,
}

#[cfg(test)]
mod tests {
    use super::super::{Kill, Op, Request};
    use super::*;

    /// [`Request`] in a release without freezes, reduced to one operation.
    #[derive(Clone, PartialEq, Message)]
    struct EarlierRequest {
        #[prost(uint32, tag = "1")]
        version: u32,
        #[prost(message, optional, tag = "4")]
        kill: Option<EarlierKill>,
    }

    #[derive(Clone, PartialEq, Message)]
    struct EarlierKill {
        #[prost(int32, tag = "2")]
        signal: i32,
    }

    fn as_earlier(op: Op) -> EarlierRequest {
        EarlierRequest::decode(Request::new(op).encode_to_vec().as_slice()).unwrap()
    }

    #[test]
    fn an_earlier_shim_reads_the_new_requests_as_unknown_ones_of_its_version() {
        for op in [
            Op::Pause(Pause { is_paused: true }),
            Op::Freeze(Freeze { at_most_nanos: 5 }),
            Op::Thaw(Thaw {}),
            Op::Leases(Leases { until_nanos: [("data".into(), 7)].into() }),
            Op::FrozenSince(FrozenSince { since_nanos: 1 }),
        ] {
            let request = Request::new(op.clone());
            assert_eq!(Request::decode(request.encode_to_vec().as_slice()).unwrap(), request);
            assert_eq!(as_earlier(op), EarlierRequest { version: 1, kill: None });
        }
    }

    #[test]
    fn signals_pass_between_releases_in_both_directions() {
        let kill = |is_stop| Op::Kill(Kill { exec: String::new(), signal: 15, is_stop });
        let earlier = EarlierRequest { version: 1, kill: Some(EarlierKill { signal: 15 }) };
        assert_eq!(as_earlier(kill(true)), earlier);
        assert_eq!(Request::decode(earlier.encode_to_vec().as_slice()).unwrap(), Request::new(kill(false)));
    }
}
