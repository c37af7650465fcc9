//! Runs Quiver inside this program, and searches it with Qdrant's client.
//!
//!     cargo run --example embedded
//!
//! Elsewhere it needs the crates `quiver`, `qdrant-client`, `tempfile` and `tokio`.

use qdrant_client::Qdrant;
use qdrant_client::qdrant::{
    CreateCollectionBuilder, Distance, PointStruct, QueryPointsBuilder, UpsertPointsBuilder, VectorParamsBuilder,
};
use quiver::{Server, Settings};

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let settings = Settings::new()
        .yaml("service: {http_port: 0, grpc_port: 0}")
        .set("storage.storage_path", directory.path().join("storage").display())
        .set("storage.snapshots_path", directory.path().join("snapshots").display());
    let server = Server::start(&settings)?;

    let client = Qdrant::from_url(&format!("http://{}", server.grpc_address())).timeout(60u64).build()?;
    let vectors = VectorParamsBuilder::new(2, Distance::Euclid);
    client.create_collection(CreateCollectionBuilder::new("cities").vectors_config(vectors)).await?;
    let cities = [(1, [59.9, 10.8], "Oslo"), (2, [41.9, 12.5], "Rome")];
    let points = cities.map(|(id, place, name)| PointStruct::new(id, place.to_vec(), [("name", name.into())]));
    client.upsert_points(UpsertPointsBuilder::new("cities", points).wait(true)).await?;
    let found = client.query(QueryPointsBuilder::new("cities").query(vec![40.8, 14.3]).with_payload(true)).await?;
    assert_eq!(found.result[0].id, Some(2.into()));
    println!("The nearest city to Naples is {}.", found.result[0].get("name"));

    Ok(server.stop()?)
}
