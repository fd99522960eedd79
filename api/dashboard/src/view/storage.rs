//! What fills the disks: volumes and images of all nodes.

use std::collections::BTreeMap;

use maud::{Html, html};
use skep_proto::model::finding::Finding;
use skep_proto::model::storage::StorageReport;
use skep_proto::model::volume::VolumeCopy;
use skep_proto::quantity::{bytes, count};

use super::{bar, command, volumes};

/// Rows of each table.
pub(super) const ROWS: usize = 200;

/// Answers by the name of the node; an error is its text.
pub type Reports = Vec<(String, Result<StorageReport, String>)>;

struct ImageUse<'a> {
    repository: &'a str,
    nodes: Vec<&'a str>,
    containers: u64,
    size: u64,
}

pub fn page(reports: &Reports, copies: &[VolumeCopy], findings: &[Finding]) -> Html {
    let found = || reports.iter().filter_map(|(node, report)| Some((node.as_str(), report.as_ref().ok()?)));
    let mut images: BTreeMap<(&str, &str), ImageUse<'_>> = BTreeMap::new();
    for (node, report) in found() {
        for image in &report.images {
            let new = ImageUse { repository: &image.repository, nodes: Vec::new(), containers: 0, size: image.size };
            let entry = images.entry((&image.name, &image.id)).or_insert(new);
            entry.nodes.push(node);
            entry.containers += image.containers;
        }
    }
    // By what they use on all nodes together.
    let mut images: Vec<_> = images.into_iter().collect();
    let total = |image: &ImageUse<'_>| image.size * image.nodes.len() as u64;
    images.sort_by_key(|(_, image)| std::cmp::Reverse(total(image)));
    let of_node = |report: &StorageReport| report.images.iter().map(|image| image.size).sum();
    let in_images = found().map(|(_, report)| report.layers_size.unwrap_or_else(|| of_node(report))).sum();
    let in_volumes = found().flat_map(|(_, report)| &report.volumes).filter_map(|volume| volume.size).sum();
    let unused = images.iter().filter(|(_, image)| image.containers == 0).count();
    html! {
        div.head {
            h1 { "Storage" }
            input.filter type="search" placeholder="Filter by name or node" aria-label="Filter" data-rows="#images tbody tr, #volumes tbody tr";
        }
        @if let Some((node, report)) = found().min_by_key(|(_, report)| report.free) {
            p.answer { (node) " has the least space: " (bytes(report.free)) " free. Images use " (bytes(in_images)) " on all nodes together, volumes " (bytes(in_volumes)) "." }
        }
        (volumes::section(reports, copies, findings))
        section #disks {
            h2 { "Disks" }
            div.wide { table.list {
                thead { tr { th { "Node" } th { "Used" } th { "Free" } } }
                tbody { @for (node, report) in reports { (disk(node, report)) } }
            } }
        }
        section #images {
            h2 { "Images" }
            p.quiet { "Images share layers, so together they use less than the sum of their sizes." }
            div.wide { table.list {
                thead { tr { th { "Image" } th { "Size" } th { "Containers" } th { "Nodes" } } }
                tbody { @for ((name, id), image) in images.iter().take(ROWS) { tr {
                    th scope="row" { (image_name(name, image.repository, id)) }
                    td { (bytes(image.size)) @if image.nodes.len() > 1 { small { (bytes(total(image))) " on " (count(image.nodes.len(), "node")) } } }
                    td { @if image.containers == 0 { span.quiet { "unused" } } @else { (image.containers) } }
                    td { (image.nodes.join(", ")) }
                } } }
            } }
            @if unused > 0 { p.quiet { (count(unused, "image")) " without containers. On a node, this removes them there:" } (command("skep image prune --all")) }
        }
    }
}

fn image_name(name: &str, repository: &str, id: &str) -> Html {
    let id = id.trim_start_matches("sha256:").get(..12).unwrap_or(id);
    html! {
        @if !name.is_empty() { code { (name) } }
        @else if !repository.is_empty() { code { (repository) } small { "without a tag, " (id) } }
        @else { "Without a name" small { "left by a build or a newer image, " (id) } }
    }
}

fn disk(node: &str, report: &Result<StorageReport, String>) -> Html {
    html! {
        tr {
            th scope="row" { (node) }
            @match report {
                Ok(report) => {
                    @let used = report.total.saturating_sub(report.free);
                    td { (bar("Disk", used * 100 / report.total.max(1))) (bytes(used)) " of " (bytes(report.total)) }
                    td { (bytes(report.free)) }
                }
                Err(error) => td colspan="2" { span.error { (error) } },
            }
        }
    }
}
