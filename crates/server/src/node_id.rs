//! This node's id in telemetry: created at the first start, stored in the data folder, never changed.

use std::io;
use std::path::Path;

use uuid::Uuid;

/// Reads the id from `folder`, or creates it. An invalid file is replaced, as only telemetry uses the id.
pub(super) fn read_or_create(folder: &Path) -> io::Result<Uuid> {
    let path = folder.join("node-id");
    let stored = match std::fs::read_to_string(&path) {
        Ok(text) => Uuid::parse_str(text.trim()).ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    match stored {
        Some(id) => Ok(id),
        None => {
            let id = Uuid::new_v4();
            std::fs::write(&path, format!("{id}\n"))?;
            Ok(id)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_is_stable_and_an_invalid_file_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let first = read_or_create(folder.path()).unwrap();
        assert_eq!(read_or_create(folder.path()).unwrap(), first);
        std::fs::write(folder.path().join("node-id"), "torn").unwrap();
        let second = read_or_create(folder.path()).unwrap();
        assert_ne!(second, first);
        assert_eq!(read_or_create(folder.path()).unwrap(), second);
    }
}
