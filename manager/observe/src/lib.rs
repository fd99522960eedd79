//! What people and their tools are shown of a cluster, computed from what `skep-control` returns.
//!
//! [`overview`] joins the objects of one state, and [`findings`] lists what is wrong in it. The dashboard, [`top`],
//! [`metrics`], [`notifications`] and [`doctor`] all read that one list, which [`observer`] makes once for all readers.

pub mod changes;
pub mod doctor;
pub mod findings;
pub mod history;
pub mod metrics;
pub mod notifications;
pub mod notify;
pub mod observer;
pub mod overview;
pub mod top;
pub mod undo;
pub mod volumes;
