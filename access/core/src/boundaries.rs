//! Hides the region boundaries of other tenants, which are keys of their users.
//!
//! Clients also look up the regions next to their own, so a refusal would break them. A foreign region is
//! shown instead with the range of everything between the caller's keyspaces.

use crate::Rights;
use yadkv_proto::api::PdResponse;
use yadkv_proto::errorpb;
use yadkv_proto::key::KeyRange;
use yadkv_proto::metapb::Region;

fn hide(rights: &Rights, region: &mut Region) {
    let range = KeyRange::of(region);
    if rights.visible().overlaps(&range) {
        return;
    }
    let mut gaps = rights.visible().gaps(&KeyRange::default()).into_iter();
    let gap = gaps.find(|gap| gap.covers(&range)).unwrap_or_default();
    (region.start_key, region.end_key) = (gap.start, gap.end);
}

/// Hides the foreign boundaries in PD's response to a principal that is not an admin.
pub(crate) fn hide_in_response(rights: &Rights, response: &mut PdResponse) {
    let regions: Vec<&mut Region> = match response {
        PdResponse::GetRegion(found) => found.region.iter_mut().collect(),
        PdResponse::GetRegionById(found) => found.0.region.iter_mut().collect(),
        PdResponse::GetPrevRegion(found) => found.0.region.iter_mut().collect(),
        PdResponse::ScanRegions(found) => {
            let listed = found.regions.iter_mut().flat_map(|one| &mut one.region);
            listed.chain(&mut found.region_metas).collect()
        }
        PdResponse::BatchScanRegions(found) => found
            .regions
            .iter_mut()
            .flat_map(|one| &mut one.region)
            .collect(),
        PdResponse::QueryRegion(found) => found
            .regions_by_id
            .values_mut()
            .flat_map(|one| &mut one.region)
            .collect(),
        _ => return,
    };
    regions.into_iter().for_each(|region| hide(rights, region));
}

/// Returns whether a store's region error shows a foreign region to a principal that is not an admin.
pub fn are_revealed_by(rights: &Rights, error: &errorpb::Error) -> bool {
    let current = error
        .epoch_not_match
        .iter()
        .flat_map(|stale| &stale.current_regions);
    let missed = error
        .key_not_in_region
        .iter()
        .map(|one| KeyRange::new(one.start_key.clone(), one.end_key.clone()));
    current
        .map(KeyRange::of)
        .chain(missed)
        .any(|range| !rights.visible().overlaps(&range))
}
