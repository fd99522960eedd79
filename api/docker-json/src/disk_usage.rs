//! The totals of `system df`.

use serde::Serialize;
use serde_json::{Value, json};

use crate::types::system as json;
use crate::types::volume::UsageData;

/// The sums and the objects of images, containers, volumes and the build cache.
pub fn sums(usage: &json::DiskUsage) -> [(json::KindUsage, Value); 4] {
    let bytes = |size: i64| u64::try_from(size).unwrap_or(0);
    let mut images =
        sum(&usage.images, |image| (image.containers > 0, image.size.saturating_sub(bytes(image.shared_size))));
    // Images share layers.
    images.0.total_size = usage.layers_size;
    let is_active = |state: &str| ["running", "paused", "restarting"].contains(&state);
    let of_volume = |data: &UsageData| (data.ref_count > 0, bytes(data.size));
    let records = usage.build_cache.as_deref().unwrap_or_default();
    [
        images,
        sum(&usage.containers, |container| (is_active(&container.state), container.size_rw.map_or(0, bytes))),
        sum(&usage.volumes, |volume| volume.usage_data.as_ref().map(of_volume).unwrap_or_default()),
        sum(records, |record| (record.in_use, if record.shared { 0 } else { record.size })),
    ]
}

/// `of` returns whether an object is in use, and the bytes that only it has.
fn sum<T: Serialize>(items: &[T], of: impl Fn(&T) -> (bool, u64)) -> (json::KindUsage, Value) {
    let all = || items.iter().map(&of);
    let sums = json::KindUsage {
        active_count: all().filter(|(is_active, _)| *is_active).count(),
        total_count: items.len(),
        reclaimable: all().filter(|(is_active, _)| !is_active).map(|(_, size)| size).sum(),
        total_size: all().map(|(_, size)| size).sum(),
    };
    (sums, json!(items))
}
