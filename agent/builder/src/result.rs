//! What becomes of a finished build.

use std::sync::Arc;

use skep_archive::{pack_tree, produce};
use skep_backend::build::{BuildError, BuildErrorKind, Built, StoredImage};
use skep_backend::image_transfer::Archive;
use skep_engine::images::{Draft, Hold, Reference};
use skep_engine::runtime::merged::Merged;
use skep_engine::runtime::rootfs::OverlayApi;
use skep_proto::model::image_transfer::ImageFormat;

use super::state::State;
use super::work_dir::mount_point;
use super::{NodeBuilder, errors};

/// A finished stage as the result of a build.
pub fn built(state: State) -> Built {
    let document = state.draft.document();
    Built {
        id: state.draft.id().to_string(),
        platform: state.draft.platform.to_string(),
        config: document.into(),
        data: Arc::new(state),
    }
}

/// The builder's own data of a result.
pub fn state_of(built: &Built) -> Result<Arc<State>, BuildError> {
    let state = built.data.clone().downcast::<State>();
    state.map_err(|_| BuildError::new(BuildErrorKind::Internal, format!("{} is no result of this builder", built.id)))
}

pub fn drafts(built: &[Built]) -> Result<Vec<(Hold, Draft)>, BuildError> {
    built.iter().map(|built| state_of(built).map(|state| (state.hold.clone(), state.draft.clone()))).collect()
}

pub async fn store(
    builder: &NodeBuilder,
    built: &Built,
    names: &[String],
    format: &ImageFormat,
) -> Result<StoredImage, BuildError> {
    let state = state_of(built)?;
    let parsed = names.iter().map(|name| name.parse::<Reference>());
    let parsed = parsed.collect::<Result<Vec<_>, _>>().map_err(|error| errors::image(error.into()))?;
    let id = builder.images().add_image(&state.hold, &state.draft, names, format).await.map_err(errors::image)?;
    builder.host.report_image("create", &id);
    parsed.iter().for_each(|name| builder.host.report_image("tag", &name.familiar()));
    Ok(StoredImage { id, names: parsed.iter().map(Reference::to_string).collect() })
}

pub async fn read_files(builder: &NodeBuilder, built: &Built) -> Result<Archive, BuildError> {
    let state = state_of(built)?;
    let layers = builder.images().layer_folders(&state.draft.layers);
    let mount_point = mount_point(&builder.builds.0.root);
    Ok(produce(move |out| {
        let merged = Merged::open(&layers, &mount_point, OverlayApi::default())?;
        let written = pack_tree(&merged.root, None, out, &|| Ok(()));
        // Only here may the layers be collected.
        drop(state);
        written
    }))
}
