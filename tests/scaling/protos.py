"""The messages of proto/, as the server's reflection describes them, and the conversion of REST bodies to these messages.

The conversions of the official client, which tests/protocol uses, do not know the fields that Quiver adds.
"""

import re

from google.protobuf import descriptor_pool
from google.protobuf.descriptor import FieldDescriptor as Field
from inputs import Interface
from quiver_server import REPOSITORY
from test_grpc import reflected

#: The gRPC method of each REST operation that has cases.
METHODS = {
    operation: method if "/" in method else f"Points/{method}"
    for operation, method in re.findall(
        r"(\w+)=(\S+)",
        """get_points=Get scroll_points=Scroll count_points=Count facet=Facet search_matrix_pairs=SearchMatrixPairs
        search_matrix_offsets=SearchMatrixOffsets query_points=Query query_batch_points=QueryBatch query_points_groups=QueryGroups
        search_points=Search search_batch_points=SearchBatch search_point_groups=SearchGroups recommend_points=Recommend
        recommend_batch_points=RecommendBatch recommend_point_groups=RecommendGroups discover_points=Discover
        discover_batch_points=DiscoverBatch upsert_points=Upsert delete_points=Delete update_vectors=UpdateVectors
        delete_vectors=DeleteVectors set_payload=SetPayload overwrite_payload=OverwritePayload delete_payload=DeletePayload
        clear_payload=ClearPayload batch_update=UpdateBatch create_field_index=CreateFieldIndex
        create_collection=Collections/Create update_collection=Collections/Update update_aliases=Collections/UpdateAliases""",
    )
}
#: The names to try if a message has no field with the name that REST uses.
OTHER_NAMES = {
    "collection": ["collection_name"],
    "delete": ["delete_points"],
    "filter": ["points_selector", "points"],
    "formula": ["expression"],
    "points": ["points_selector"],
    "searches": ["query_points", "search_points", "recommend_points", "discover_points"],
    "shard_key": ["shard_key_selector"],
    "sparse_vectors": ["sparse_vectors_config"],
    "using": ["vector_name"],
    "vector": ["vectors", "vector_name"],
    "vectors": ["vectors_config"],
    "with_vector": ["with_vectors"],
}
VALUE_FIELDS = {bool: "bool_value", int: "integer_value", float: "double_value", str: "string_value", list: "list_value"}


def without(value, name):
    return {key: one for key, one in value.items() if key != name}


def match(value):
    if excluded := value.get("except"):
        return {"except_keywords" if isinstance(excluded[0], str) else "except_integers": excluded}
    return value.get("value", value.get("any", value))


def batch_item(value):
    ((name, body),) = value.items()
    return {name: without(body, "only_if")} | {key: one for key, one in body.items() if key == "only_if"}


def text_index(value):
    params = without(value["field_schema"], "type")
    return without(value, "field_schema") | {"field_type": "FieldTypeText", "field_index_params": {"text_index_params": params}}


#: These messages differ from REST in more than names and wrappers.
RESHAPED = {
    "CreateFieldIndexCollection": text_index,
    "Match": match,
    "PointsUpdateOperation": batch_item,
    "ShardKeySelector": lambda value: {"shard_keys": value},
    "Value": lambda value: {"struct_value": {"fields": value}} if isinstance(value, dict) else {VALUE_FIELDS[type(value)]: value},
}
SCALARS = {Field.CPPTYPE_BOOL: [bool], Field.CPPTYPE_STRING: [str], Field.CPPTYPE_FLOAT: [int, float], Field.CPPTYPE_DOUBLE: [int, float]}


def load(channel):
    """Returns the methods of the package `qdrant`, by `Service/Method`."""
    texts = [path.read_text() for path in (REPOSITORY / "proto").glob("*.proto")]
    symbols = ["qdrant." + re.search(r"(?m)^(?:message|service) (\w+)", text)[1] for text in texts if "package qdrant;" in text]
    files = {file.name: file for symbol in [*symbols, "google.protobuf.Timestamp"] for file in reflected(channel, symbol)}
    pool = descriptor_pool.DescriptorPool()

    def add(name):
        for dependency in files[name].dependency:
            add(dependency)
        return pool.AddSerializedFile(files[name].SerializeToString())

    services = [service for name in files for service in add(name).services_by_name.values()]
    return {f"{service.name}/{method.name}": method for service in services for method in service.methods}


def map_values(field):
    return field.message_type and field.message_type.GetOptions().map_entry and field.message_type.fields_by_name["value"]


def interface(methods):
    """Describes the request messages as JSON schemas."""
    schemas = {}

    def refer(message):
        name = f"{message.containing_type.name}_{message.name}" if message.containing_type else message.name
        if name not in schemas:
            schemas[name] = {}
            schemas[name]["properties"] = {field.name: describe(field) for field in message.fields}
        return {"$ref": name}

    def describe(field):
        if values := map_values(field):
            return {"type": "object", "additionalProperties": describe(values)}
        types = {Field.CPPTYPE_BOOL: "boolean", Field.CPPTYPE_ENUM: "enum", Field.CPPTYPE_STRING: "string"}
        one = refer(field.message_type) if field.message_type else {"type": types.get(field.cpp_type, "number")}
        return {"type": "array", "items": one} if field.is_repeated else one

    requests = {name: refer(method.input_type) for name, method in methods.items()}
    return Interface(schemas, requests)


def field_named(message, key):
    return next(filter(None, map(message.fields_by_name.get, [key, *OTHER_NAMES.get(key, [])])), None)


def members(message, value):
    """Returns the fields of a message that hold a JSON value, with their values. It is None if the message cannot hold the value."""
    if isinstance(value, dict) and all(field_named(message, key) for key in value):
        return {field_named(message, key): one for key, one in value.items()}
    # Where REST has a bare value, protobuf needs a message around a list or a choice.
    choices = [field for oneof in message.oneofs if not oneof.name.startswith("_") for field in oneof.fields]
    return next(({field: value} for field in (message.fields if len(message.fields) == 1 else choices) if fits(field, value)), None)


def fits(field, value):
    if map_values(field):
        return isinstance(value, dict)
    if field.is_repeated and not isinstance(value, list):
        return False
    one = value[0] if field.is_repeated else value
    if field.message_type:
        return members(field.message_type, one) is not None
    return not field.enum_type and type(one) in SCALARS.get(field.cpp_type, [int])


def convert(message, value):
    """Returns the arguments for the constructor of a message."""

    def single(field, one):
        if field.enum_type:
            return next(item.name for item in field.enum_type.values if item.name.lower() == one.lower().replace("_", ""))
        return convert(field.message_type, one) if field.message_type else one

    def whole(field, one):
        if values := map_values(field):
            return {key: single(values, item) for key, item in one.items()}
        return [single(field, item) for item in one] if field.is_repeated else single(field, one)

    found = members(message, RESHAPED[message.name](value) if message.name in RESHAPED else value)
    assert found is not None, f"{message.name} cannot hold {str(value)[:200]}"
    return {field.name: whole(field, one) for field, one in found.items()}


def request(method, collection, body):
    """Converts the body of a request, and adds what REST has in the URL."""
    url = {key: one for key, one in {"collection_name": collection, "wait": True}.items() if key in method.input_type.fields_by_name}
    if "searches" in body:
        body = body | {"searches": [url | one for one in body["searches"]]}
    return convert(method.input_type, url | body)
