//! All gRPC methods, from the table of operations.

use std::collections::HashMap;

use quiver_service::Need;

use crate::rest;

/// What each method needs of its caller, by its path as requests name it: `/package.Service/Name`.
pub(super) fn methods() -> HashMap<&'static str, Need> {
    rest::grpc_methods().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use crate::grpc::pb;
    use crate::rest;

    #[test]
    fn the_table_has_each_method_of_the_proto_files_once() {
        let described: BTreeSet<String> = [pb::FILE_DESCRIPTOR_SET, tonic_health::pb::FILE_DESCRIPTOR_SET]
            .into_iter()
            .flat_map(|bytes| FileDescriptorSet::decode(bytes).unwrap().file)
            .flat_map(|file| {
                let package = file.package().to_owned();
                file.service.into_iter().map(move |service| (package.clone(), service))
            })
            .flat_map(|(package, service)| {
                let prefix = format!("/{package}.{}/", service.name());
                service.method.into_iter().map(move |method| format!("{prefix}{}", method.name()))
            })
            .collect();
        let ours: Vec<&str> =
            rest::grpc_methods().map(|(method, _)| method).filter(|path| !path.contains("reflection")).collect();
        assert_eq!(ours.len(), described.len());
        assert_eq!(ours.into_iter().map(str::to_owned).collect::<BTreeSet<_>>(), described);
    }
}
