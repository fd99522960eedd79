//! Networks.

use super::field::record;
use crate::objects as wire;
use skep_proto::model::network::{IpamConfig, Subnet};
use skep_proto::model::{Network, NetworkSpec};

record!(Network { id, meta, spec, vni, subnets, pending_delete });
record!(NetworkSpec { annotations, driver, ipv6, internal, ingress, attachable, ipam, ipam_options });
record!(IpamConfig { subnet, range, gateway, reserved });
record!(Subnet { subnet, range, gateway });
