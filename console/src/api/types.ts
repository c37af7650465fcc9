// Names for the types that are generated from docs/openapi.json.

import type { components } from "./schema";

export type Schemas = components["schemas"];
export type Condition = Schemas["Condition"];
export type Filter = Schemas["Filter"];
export type PointId = Schemas["PointId"];
export type Point = Schemas["Record"];
export type Hit = Schemas["ScoredPoint"];
export type Highlight = Schemas["Highlight"];
export type Plan = Schemas["Plan"];
export type Model = Schemas["Model"];
export type QueryRequest = Schemas["QueryRequest"];
export type Payload = Record<string, unknown>;
