"""The inputs that no case scales, by their reason.

`A/B: x y[];` stands for the field `x` and the items of the list or map `y`, in the schemas or messages `A` and `B`. The field `*` is
the schema itself. An excuse applies to both transports, and only to those kinds of an input that no case covers.
"""

EXCUSED = {
    "It is a number or a date that is only compared or computed with, so its value does not determine the work.": """
        AcornParams/AcornSearchParams: max_selectivity; Bm25Options: avg_len b k rank_weight; TextBm25/Bm25Params: b k;
        Dbsf/Rrf: weights[]; FeedbackItem: score; NaiveStrategy/NaiveFeedbackStrategy: a b c; Mmr: diversity; GeoPoint: lat lon;
        Range/ValuesCount: gt gte lt lte; Timestamp: seconds nanos; StartFrom: * float integer; OnlyIf: version; Json/MatchValue: *;
        Match: any[] except[] integer; RepeatedIntegers: integers[]; DenseVector/SparseIndices: data[]; SparseVector: indices[] values[];
        Vector: [][] data[]; SearchPoints/SearchPointGroups: vector[]; ReadConsistency: factor;
        Expression: * constant div.by_zero_default geo_distance.origin.lat geo_distance.origin.lon lin_decay.midpoint lin_decay.scale
            exp_decay.midpoint exp_decay.scale gauss_decay.midpoint gauss_decay.scale;
        DivExpression: by_zero_default; DecayParamsExpression: midpoint scale;
        Bm25Options/TextParams/TextIndexParams: min_token_len max_token_len;
    """,
    "It can only remove hits. The case `limit_with_threshold` checks that it also removes their cost.": """
        QueryRequest/QueryGroupsRequest/Prefetch/SearchRequest/RecommendRequest: score_threshold;
        Groups_of_SearchRequest/Groups_of_RecommendRequest: score_threshold;
        QueryPoints/QueryPointGroups/PrefetchQuery/SearchPoints/SearchPointGroups/RecommendPoints/RecommendPointGroups: score_threshold;
    """,
    "It is a time limit.": """
        Bm25Options: timeout_ms;
        ChangeAliases/CreateCollection/UpdateCollection/DeleteCollection/UpdateCollectionClusterSetupRequest: timeout;
        CreateShardKeyRequest/DeleteShardKeyRequest/CreateVectorNameRequest/DeleteVectorNameRequest: timeout;
        CreateFieldIndexCollection/DeleteFieldIndexCollection/UpsertPoints/DeletePoints/UpdatePointVectors/DeletePointVectors: timeout;
        SetPayloadPoints/DeletePayloadPoints/ClearPayloadPoints/UpdateBatchPoints/GetPoints/ScrollPoints/CountPoints/FacetCounts: timeout;
        QueryPoints/QueryBatchPoints/QueryPointGroups/SearchPoints/SearchBatchPoints/SearchPointGroups/SearchMatrixPoints: timeout;
        RecommendPoints/RecommendBatchPoints/RecommendPointGroups/DiscoverPoints/DiscoverBatchPoints: timeout;
    """,
    "It names a collection, an alias, a vector or a snapshot. Such names have at most 255 characters.": """
        AliasAction: create_alias.alias_name create_alias.collection_name delete_alias.alias_name rename_alias.new_alias_name
            rename_alias.old_alias_name rename_collection.new_collection_name rename_collection.old_collection_name;
        CreateAlias: alias_name collection_name; DeleteAlias: alias_name; RenameAlias: new_alias_name old_alias_name;
        RenameCollection: new_collection_name old_collection_name; InitFrom: collection; WithLookup: * collection;
        LookupLocation: collection collection_name vector vector_name; NamedVector: name; Using: * name; WithVector: [];
        VectorsSelector: names[]; DeleteVectors: vector[]; DeleteSnapshotRequest/DeleteFullSnapshotRequest: snapshot_name;
        CreateVectorNameRequest/DeleteVectorNameRequest/SearchPoints/SearchPointGroups: vector_name;
        QueryRequest/QueryGroupsRequest/Prefetch/MatrixRequest/QueryPoints/QueryPointGroups/PrefetchQuery/SearchMatrixPoints: using;
        RecommendPoints/RecommendPointGroups/DiscoverPoints: using;
        CreateCollection/UpdateCollection/DeleteCollection/GetCollectionInfoRequest/CollectionExistsRequest: collection_name;
        CollectionClusterInfoRequest/UpdateCollectionClusterSetupRequest/ListCollectionAliasesRequest: collection_name;
        CreateShardKeyRequest/DeleteShardKeyRequest/ListShardKeysRequest/CreateVectorNameRequest/DeleteVectorNameRequest: collection_name;
        CreateSnapshotRequest/ListSnapshotsRequest/DeleteSnapshotRequest: collection_name;
        CreateFieldIndexCollection/DeleteFieldIndexCollection/UpsertPoints/DeletePoints/UpdatePointVectors: collection_name;
        DeletePointVectors/SetPayloadPoints/DeletePayloadPoints/ClearPayloadPoints/UpdateBatchPoints: collection_name;
        GetPoints/ScrollPoints/CountPoints/FacetCounts/QueryPoints/QueryBatchPoints/QueryPointGroups: collection_name;
        SearchPoints/SearchBatchPoints/SearchPointGroups/SearchMatrixPoints/DiscoverPoints/DiscoverBatchPoints: collection_name;
        RecommendPoints/RecommendBatchPoints/RecommendPointGroups: collection_name;
    """,
    "It names a shard key or a payload index, which is looked up once. Other cases scale the parsing of paths.": """
        ShardKey: * keyword number; CreateIndex/CreateFieldIndexCollection/DeleteFieldIndexCollection: field_name;
        FacetRequest/FacetCounts/StatsRequest: key; OrderBy: * key; CountRequest/CountPoints: distinct;
    """,
    "It is a date, or consists of a few known names.": """
        Expression: datetime; StartFrom: datetime; Document: model options; Bm25Stemmer/Stemmer/SnowballParams: language;
        Bm25Stopwords/Stopwords: * languages[]; StopwordsSet: languages[];
    """,
    "It is a number, or a row whose length must be that of the stored rows.": "Vector: [];",
    "It has at most eight entries.": "Bm25Options: field fuzzy language; Bm25Fuzzy: fields fields[]; Names: * [];",
    "It is not implemented.": """
        KeywordParams/IntegerParams/PlacementParams/TextParams/KeywordIndexParams/IntegerIndexParams/FloatIndexParams: nested;
        GeoIndexParams/TextIndexParams/BoolIndexParams/DatetimeIndexParams/UuidIndexParams: nested;
    """,
    "It is another spelling of an input that a case covers.": """
        TextQuery: *; Vector: vectors_count; Vectors: vector; PointsUpdateOperation: clear_payload_deprecated delete_deprecated;
    """,
    "It needs a point to delete. The other writes scale the same condition.": "DeletePoints: only_if;",
    "It needs a model, and the server of this suite has none.": """
        CountTokensRequest: model texts texts[]; VectorsOfPoint: * []; Vector/VectorInput: image object;
        Image: image model options; InferenceObject: model object options;
    """,
    "It is a setting that the request only stores.": """
        CreateCollection: offload_after_s replication_factor write_consistency_factor; UpdateCollection: offload_after_s;
        VectorParams/NewDense/DenseVectorCreationConfig: size; SparseIndexParams/SparseIndexConfig: full_scan_threshold;
        CollectionParamsDiff: read_fan_out_delay_ms read_fan_out_factor replication_factor write_consistency_factor;
        HnswConfigDiff: ef_construct full_scan_threshold m max_indexing_threads payload_m; ScalarQuantization: quantile;
        OptimizersConfigDiff: default_segment_number deleted_threshold deprecated_max_optimization_threads flush_interval_sec
            indexing_threshold max_segment_size memmap_threshold vacuum_min_vector_number;
        MaxOptimizationThreads: * value; WalConfigDiff: wal_capacity_mb wal_retain_closed wal_segments_ahead;
        ExpiryConfig: expires_at_key ttl_key ttl_seconds;
        StrictModeConfig: condition_max_size filter_max_conditions max_collection_payload_size_bytes max_collection_vector_size_bytes
            max_payload_index_count max_points_count max_query_limit max_resident_memory_percent max_timeout
            read_rate_limit search_max_batchsize search_max_hnsw_ef search_max_oversampling upsert_max_batchsize write_rate_limit;
        StrictModeMultivectorConfig/StrictModeMultivector: max_vectors; StrictModeSparseConfig/StrictModeSparse: max_length;
    """,
    "It belongs to an operation that creates, moves or copies whole shards, whose cost follows the data and not the request.": """
        ClusterOperation: abort_resharding create_sharding_key finish_resharding replicate_points; ReplicatePoints: filter;
        UpdateCollectionClusterSetupRequest: create_shard_key replicate_points; CreateShardKeyRequest: request;
        CreateShardKey: placement placement[] replication_factor shards_number; ColdShardsSelector: shard_keys;
        Transfer/MoveShard/ReplicateShard/AbortShardTransfer/RestartTransfer: from_peer_id shard_id to_peer_id to_shard_id;
        Transfer: method; Replica: peer_id shard_id; StartResharding: peer_id shard_number uuid;
        BackupRestore: cluster collection except_shard_keys name shard_keys to; BackupVerify: cluster time;
        BackupSchedule: every_hours history_days keep; SnapshotRecover: api_key checksum location; create_partial_snapshot: * [];
        PartialSnapshotRecoverFrom: api_key peer_url;
        recover_from_uploaded_snapshot/recover_partial_snapshot/recover_shard_from_uploaded_snapshot: snapshot;
    """,
    "It searches the audit log, which this server does not write.": "AuditLogRequest: filters filters[] limit time_from time_to;",
}
