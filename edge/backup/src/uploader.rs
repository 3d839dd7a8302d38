//! Writes pieces to a location, several small ones to one upload.

use archive::upload::{Sizes, Writer};
use metadata::vnode::UploadName;
use types::ControlPlaneId;

use crate::{Location, Result};

/// An upload ends with the segment that takes it to this size.
pub(crate) const UPLOAD_BYTES_MIN: u64 = 8 * 1024 * 1024;
/// The bits of an upload's name that come from the cluster's id.
const CLUSTER_BITS: u128 = 0xffff_ffff;

/// Where and for whom uploads are written.
#[derive(Clone, Debug)]
pub(crate) struct Uploader {
    pub(crate) location: Location,
    pub(crate) cluster: ControlPlaneId,
    pub(crate) round: u64,
}

impl Uploader {
    pub(crate) fn new_name(&self) -> UploadName {
        let random =
            ring::rand::generate(&ring::rand::SystemRandom::new()).expect("the system has randomness");
        let random = u128::from_be_bytes(random.expose()) & !CLUSTER_BITS | self.cluster.0 & CLUSTER_BITS;
        UploadName { random, round: self.round }
    }

    /// A cluster that was recovered from another's directories can give the same ids to other segments.
    pub(crate) fn is_own(&self, name: UploadName) -> bool {
        (name.random ^ self.cluster.0) & CLUSTER_BITS == 0
    }

    pub(crate) fn writer(&self) -> Writer<'_, Location> {
        Writer::new(&self.location, self.new_name(), Sizes::default())
    }

    /// Begins another upload if that of `writer` has `bytes_min`. Its pieces are valid only after that.
    pub(crate) async fn flush<'a>(&'a self, writer: &mut Writer<'a, Location>, bytes_min: u64) -> Result<()> {
        if writer.bytes() >= bytes_min {
            Box::pin(std::mem::replace(writer, self.writer()).finish()).await?;
        }
        Ok(())
    }
}
