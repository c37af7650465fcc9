// The bounds of some rows and all queries: a product of two matrices of codes.
//
// A workgroup computes 128 x 128 bounds, 64 numbers of all codes at a time, and a thread 8 x 8 of them: each code that
// it reads from the workgroup's memory takes part in eight products. There are no loops over the 8 x 8 sums, so that
// they stay in registers.

struct Span {
    // The first row, and how many there are.
    first: u32,
    count: u32,
    queries: u32,
    // Length of a code without its terms.
    width: u32,
}

var<immediate> span: Span;
@group(0) @binding(0) var<storage, read> rows: array<vec4<u32>>;
@group(0) @binding(1) var<storage, read> queries: array<vec4<u32>>;
// By query, then by row.
@group(0) @binding(2) var<storage, read_write> scores: array<f32>;

const SIDE = 128u;
const DEPTH = 4u;

// A part of the codes: the first 16 numbers of each, then the next.
var<workgroup> row_codes: array<vec4<u32>, 512>;
var<workgroup> query_codes: array<vec4<u32>, 512>;

fn four_products(a: vec4<u32>, b0: vec4<u32>, b1: vec4<u32>, b2: vec4<u32>, b3: vec4<u32>) -> vec4<i32> {
    return vec4<i32>(products(a, b0), products(a, b1), products(a, b2), products(a, b3));
}

// Writes the bounds of a row and of every 16th query from `query` on.
fn put(row: u32, query: u32, sums: vec4<i32>) {
    if (row >= span.count) {
        return;
    }
    let terms = rows[(span.first + row) * (span.width + 1u)];
    for (var i = 0u; i < 4u; i++) {
        let at = query + 16u * i;
        if (at < span.queries) {
            scores[at * span.count + row] = lower_bound(terms, queries[at * (span.width + 1u)], sums[i]);
        }
    }
}

@compute @workgroup_size(16, 16)
fn score(
    @builtin(workgroup_id) tile: vec3<u32>,
    @builtin(local_invocation_id) at: vec3<u32>,
    @builtin(local_invocation_index) thread: u32,
) {
    // Rows 0 to 7 of this thread, with its queries 0 to 3 and 4 to 7.
    var a0 = vec4<i32>();
    var a1 = vec4<i32>();
    var a2 = vec4<i32>();
    var a3 = vec4<i32>();
    var a4 = vec4<i32>();
    var a5 = vec4<i32>();
    var a6 = vec4<i32>();
    var a7 = vec4<i32>();
    var b0 = vec4<i32>();
    var b1 = vec4<i32>();
    var b2 = vec4<i32>();
    var b3 = vec4<i32>();
    var b4 = vec4<i32>();
    var b5 = vec4<i32>();
    var b6 = vec4<i32>();
    var b7 = vec4<i32>();
    for (var start = 0u; start < span.width; start += DEPTH) {
        workgroupBarrier();
        for (var i = thread; i < SIDE * DEPTH; i += 256u) {
            let part = start + i % DEPTH;
            let row = tile.x * SIDE + i / DEPTH;
            let query = tile.y * SIDE + i / DEPTH;
            var row_code = vec4<u32>();
            if (part < span.width && row < span.count) {
                row_code = rows[(span.first + row) * (span.width + 1u) + 1u + part];
            }
            var query_code = vec4<u32>();
            if (part < span.width && query < span.queries) {
                query_code = queries[query * (span.width + 1u) + 1u + part];
            }
            row_codes[i % DEPTH * SIDE + i / DEPTH] = row_code;
            query_codes[i % DEPTH * SIDE + i / DEPTH] = query_code;
        }
        workgroupBarrier();
        for (var part = 0u; part < DEPTH; part++) {
            let row = part * SIDE + at.x;
            let query = part * SIDE + at.y;
            let q0 = query_codes[query];
            let q1 = query_codes[query + 16u];
            let q2 = query_codes[query + 32u];
            let q3 = query_codes[query + 48u];
            let q4 = query_codes[query + 64u];
            let q5 = query_codes[query + 80u];
            let q6 = query_codes[query + 96u];
            let q7 = query_codes[query + 112u];
            let r0 = row_codes[row];
            let r1 = row_codes[row + 16u];
            let r2 = row_codes[row + 32u];
            let r3 = row_codes[row + 48u];
            let r4 = row_codes[row + 64u];
            let r5 = row_codes[row + 80u];
            let r6 = row_codes[row + 96u];
            let r7 = row_codes[row + 112u];
            a0 += four_products(r0, q0, q1, q2, q3);
            a1 += four_products(r1, q0, q1, q2, q3);
            a2 += four_products(r2, q0, q1, q2, q3);
            a3 += four_products(r3, q0, q1, q2, q3);
            a4 += four_products(r4, q0, q1, q2, q3);
            a5 += four_products(r5, q0, q1, q2, q3);
            a6 += four_products(r6, q0, q1, q2, q3);
            a7 += four_products(r7, q0, q1, q2, q3);
            b0 += four_products(r0, q4, q5, q6, q7);
            b1 += four_products(r1, q4, q5, q6, q7);
            b2 += four_products(r2, q4, q5, q6, q7);
            b3 += four_products(r3, q4, q5, q6, q7);
            b4 += four_products(r4, q4, q5, q6, q7);
            b5 += four_products(r5, q4, q5, q6, q7);
            b6 += four_products(r6, q4, q5, q6, q7);
            b7 += four_products(r7, q4, q5, q6, q7);
        }
    }
    let row = tile.x * SIDE + at.x;
    let query = tile.y * SIDE + at.y;
    put(row, query, a0);
    put(row + 16u, query, a1);
    put(row + 32u, query, a2);
    put(row + 48u, query, a3);
    put(row + 64u, query, a4);
    put(row + 80u, query, a5);
    put(row + 96u, query, a6);
    put(row + 112u, query, a7);
    put(row, query + 64u, b0);
    put(row + 16u, query + 64u, b1);
    put(row + 32u, query + 64u, b2);
    put(row + 48u, query + 64u, b3);
    put(row + 64u, query + 64u, b4);
    put(row + 80u, query + 64u, b5);
    put(row + 96u, query + 64u, b6);
    put(row + 112u, query + 64u, b7);
}
