//! Tells whether a disk holds a copy of a mirror, even if its file system is damaged.
//!
//! The names of disks can change at a reboot, and another disk must be neither used nor refilled.
//! Each copy therefore has the volume's ID in DRBD's metadata. Release 0.3.0 has not written that,
//! so its copies are known by their file system or their stamp until they are next started. A file
//! keeps its name, and needs neither.

use super::backing::{Backing, Metadata};
use super::catalog::Named;
use super::{device, stamp};
use anyhow::{ensure, Result};

/// What is on the disk of one copy.
#[derive(Clone, Copy, Debug)]
pub(super) struct Content {
    /// Whether the file system is the volume's, if there is one.
    file_system: Option<bool>,
    /// Whether the disk belongs to the volume, if anything says so.
    belongs: Option<bool>,
    pub(super) metadata: Option<Metadata>,
}

impl Content {
    pub(super) fn read(named: &Named, node: u32, backing: &Backing) -> Result<Self> {
        let (volume, file) = (&named.volume, device::open_copy(&backing.path)?);
        let found = device::file_system_in(&file, &backing.path).ok();
        let file_system = found.map(|it| Some(it) == volume.file_system);
        let metadata = backing.metadata()?;
        let is_file = volume.storage.sides(node).is_some_and(|(own, _)| own.path.is_none());
        let is_damaged_file = is_file && metadata.is_some() && file_system.is_none();
        let is_known =
            || file_system == Some(true) || is_damaged_file || stamp::is_in(&file, volume, node);
        let named_id = metadata.and_then(|it| it.volume);
        let belongs = named_id.map(|id| id == volume.id).or_else(|| is_known().then_some(true));
        Ok(Self { file_system, belongs, metadata })
    }

    pub(super) fn has_file_system(self) -> bool {
        self.file_system == Some(true)
    }

    pub(super) fn is_copy(self) -> bool {
        self.belongs == Some(true)
    }

    /// Whether it is a copy that DRBD has begun to fill.
    pub(super) fn is_used_copy(self) -> bool {
        self.is_copy() && self.metadata.is_some_and(|it| !it.is_blank)
    }

    /// Fails unless the disk may be attached as the copy on `node`.
    pub(super) fn check(self, named: &Named, node: u32, path: &str) -> Result<()> {
        let volume = &named.volume;
        ensure!(self.belongs != Some(false), "{path} is a copy of another volume");
        // Release 0.3.0 may have been filling it, or have lent it for a repair.
        let may_be_empty = self.file_system.is_none() && !volume.is_current_on(node);
        ensure!(
            self.is_copy()
                || volume.file_system.is_none()
                || may_be_empty
                || stamp::is_waived(volume, node),
            "{path} does not have the volume's file system"
        );
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::volume::backing;
    use crate::volume::drbd::tests::mirror;
    use holon_cluster_state::volumes::{FileSystem, Stamp, Storage};
    use std::os::unix::fs::FileExt;
    use tempfile::NamedTempFile;

    pub(in crate::volume) const STAMP: Stamp = Stamp { epoch: 1, count: 5, offset: 8192 };
    pub(in crate::volume) const WAIVED: Stamp = Stamp { epoch: 2, count: 0, offset: 0 };

    /// A copy as release 0.3.0 has left it, which has XFS and [`STAMP`].
    pub(in crate::volume) struct Image(pub(in crate::volume) NamedTempFile);

    impl Image {
        pub(in crate::volume) fn new() -> Self {
            let image = Self(NamedTempFile::new().expect("a file"));
            image.0.as_file().set_len(4 * 4096).expect("resized");
            image.format(7);
            image.write(STAMP.offset, b"holon 00000001 1 5\n");
            image.write(3 * 4096 + 60, &0x8374_026c_u32.to_be_bytes());
            image.set_generation(0x1234);
            image
        }

        pub(in crate::volume) fn path(&self) -> String {
            self.0.path().display().to_string()
        }

        pub(in crate::volume) fn write(&self, at: u64, bytes: &[u8]) {
            self.0.as_file().write_all_at(bytes, at).expect("written");
        }

        pub(in crate::volume) fn set_generation(&self, uuid: u64) {
            self.write(3 * 4096 + 8, &uuid.to_be_bytes());
        }

        fn format(&self, uuid: u8) {
            self.write(0, b"XFSB");
            self.write(32, &[uuid; 16]);
        }

        pub(in crate::volume) fn content(&self, named: &Named) -> Content {
            Content::read(named, 0, &Backing::new(named, Some(&self.path()))).expect("read")
        }
    }

    /// The mirror of which an [`Image`] is the copy on node 0.
    pub(in crate::volume) fn volume(stale: Option<u32>, stamp: Stamp) -> Named {
        let mut named = mirror(1, stale);
        named.volume.file_system = Some(FileSystem { kind: "xfs".into(), uuid: "07".repeat(16) });
        named.volume.stamps = [(0, stamp), (1, stamp)].into();
        set_path(&mut named, Some("/dev/vdb".into()));
        named
    }

    pub(in crate::volume) fn set_path(named: &mut Named, path: Option<String>) {
        let Storage::Mirror(mirror) = &mut named.volume.storage else { unreachable!() };
        mirror.replicas[0].path = path;
    }

    /// For a current copy, a stale one and one in repair, whether the image is attached.
    fn attached(image: &Image) -> [bool; 3] {
        [volume(None, STAMP), volume(Some(0), STAMP), volume(None, WAIVED)]
            .map(|named| image.content(&named).check(&named, 0, "").is_ok())
    }

    #[test]
    fn a_labelled_copy_is_known_whatever_it_holds() {
        let image = Image::new();
        backing::label(&image.path(), 1).expect("labelled");
        image.write(0, &[0; 3 * 4096]);
        assert_eq!(attached(&image), [true; 3], "nothing");
        image.format(8);
        assert_eq!(attached(&image), [true; 3], "another volume's image");
        assert!(image.content(&volume(None, STAMP)).is_used_copy());
        image.set_generation(4);
        assert!(!image.content(&volume(None, STAMP)).is_used_copy());
    }

    #[test]
    fn a_file_of_the_previous_release_is_known_without_its_superblock_and_stamp() {
        let (image, mut named) = (Image::new(), volume(None, STAMP));
        set_path(&mut named, None);
        image.write(0, &[0; 3 * 4096]);
        assert!(image.content(&named).check(&named, 0, "").is_ok());
        image.format(8);
        assert!(!image.content(&named).is_copy(), "another volume's file");
    }

    #[test]
    fn the_copy_of_another_volume_is_never_attached() {
        let image = Image::new();
        backing::label(&image.path(), 2).expect("labelled");
        assert_eq!(attached(&image), [false; 3]);
    }

    #[test]
    fn a_copy_of_the_previous_release_is_known_by_its_file_system_or_its_stamp() {
        let (image, named) = (Image::new(), volume(None, STAMP));
        assert_eq!(attached(&image), [true; 3]);
        image.write(0, &[0; 4096]);
        assert!(image.content(&named).is_copy());
        image.write(STAMP.offset, &[0; 4096]);
        assert!(!image.content(&named).is_copy());
        assert_eq!(attached(&image), [false, true, true], "an empty disk");
        image.format(8);
        assert_eq!(attached(&image), [false, false, true], "another file system");
    }
}
