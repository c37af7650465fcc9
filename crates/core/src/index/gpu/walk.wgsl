// Walks through level 0 of the graph, as dense/hnsw/walk.rs does, for many queries at once. A workgroup has one.
//
// It starts at the nearest of some slots that are spread over the whole graph. In each step it expands the nearest
// candidate that was not expanded yet, computes the bounds of its neighbors, and merges them into the pool.

struct Walk {
    // Length of a code without its terms, at most 256.
    width: u32,
    // Links per row, at most THREADS.
    degree: u32,
    // Candidates in the pool, at most POOL.
    length: u32,
    seeds: u32,
}

var<immediate> parameters: Walk;
@group(0) @binding(0) var<storage, read> rows: array<vec4<u32>>;
// Each is a slot plus one, or 0.
@group(0) @binding(1) var<storage, read> links: array<u32>;
// Different slots to start at.
@group(0) @binding(2) var<storage, read> seeds: array<u32>;
@group(0) @binding(3) var<storage, read> queries: array<vec4<u32>>;
// The pool of each query, sorted.
@group(0) @binding(4) var<storage, read_write> nearest: array<vec2<u32>>;

const THREADS = 128u;
const POOL = 512u;
// Threads that read a code together.
const READERS = 4u;

var<workgroup> query: array<vec4<u32>, 257>;
// The pool is in one half, from `half` on; a merge writes the other one.
var<workgroup> pool: array<vec2<u32>, 1024>;
// New neighbors: first their slots, then candidates.
var<workgroup> fresh: array<vec2<u32>, 128>;
var<workgroup> fresh_count: atomic<u32>;
var<workgroup> sorted: array<vec2<u32>, 128>;
var<workgroup> sums: array<atomic<i32>, 128>;
// By a hash of the slot: the last slot with this hash that was seen, plus one. What it forgets is found in the pool.
var<workgroup> seen: array<atomic<u32>, 2048>;
var<workgroup> first: atomic<u32>;

// Adds a slot to the new neighbors, unless it was seen.
fn take(slot: u32) {
    let hash = (slot * 2654435761u) >> 21u;
    if (atomicExchange(&seen[hash], slot + 1u) != slot + 1u) {
        fresh[atomicAdd(&fresh_count, 1u)].x = slot;
    }
}

// How many of the pool's `count` candidates are nearer than `other`.
fn nearer_in_pool(other: vec2<u32>, half: u32, count: u32) -> u32 {
    var low = 0u;
    var high = count;
    while (low < high) {
        let middle = (low + high) / 2u;
        if (less(pool[half + middle], other)) {
            low = middle + 1u;
        } else {
            high = middle;
        }
    }
    return low;
}

// How many of the first `count` sorted neighbors are nearer than `other`.
fn nearer_in_sorted(other: vec2<u32>, count: u32) -> u32 {
    var low = 0u;
    var high = count;
    while (low < high) {
        let middle = (low + high) / 2u;
        if (less(sorted[middle], other)) {
            low = middle + 1u;
        } else {
            high = middle;
        }
    }
    return low;
}

// Merges the new neighbors and the pool into the pool's other half, and returns its length.
fn merge(thread: u32, half: u32, count: u32) -> u32 {
    let stride = parameters.width + 1u;
    let found = workgroupUniformLoad(&fresh_count);
    atomicStore(&sums[thread], 0);
    if (thread == 0u) {
        atomicStore(&fresh_count, 0u);
    }
    workgroupBarrier();
    for (var i = thread / READERS; i < found; i += THREADS / READERS) {
        let row = fresh[i].x * stride;
        var sum = 0;
        for (var part = 1u + thread % READERS; part < stride; part += READERS) {
            sum += products(rows[row + part], query[part]);
        }
        atomicAdd(&sums[i], sum);
    }
    workgroupBarrier();
    var own = NONE;
    if (thread < found) {
        let slot = fresh[thread].x;
        own = candidate(lower_bound(rows[slot * stride], query[0], atomicLoad(&sums[thread])), slot);
        let place = nearer_in_pool(own, half, count);
        if (place < count) {
            let next = pool[half + place];
            if (next.y == own.y && (next.x | EXPANDED) == (own.x | EXPANDED)) {
                own = NONE;
            }
        }
    }
    workgroupBarrier();
    fresh[thread] = own;
    workgroupBarrier();
    if (thread < found) {
        var place = 0u;
        for (var i = 0u; i < found; i++) {
            if (less(fresh[i], own) || (all(fresh[i] == own) && i < thread)) {
                place++;
            }
        }
        sorted[place] = own;
    }
    workgroupBarrier();
    let added = nearer_in_sorted(NONE, found);
    let other_half = POOL - half;
    for (var i = thread; i < count; i += THREADS) {
        let place = i + nearer_in_sorted(pool[half + i], added);
        if (place < parameters.length) {
            pool[other_half + place] = pool[half + i];
        }
    }
    if (thread < added) {
        let place = thread + nearer_in_pool(sorted[thread], half, count);
        if (place < parameters.length) {
            pool[other_half + place] = sorted[thread];
        }
    }
    workgroupBarrier();
    return min(count + added, parameters.length);
}

@compute @workgroup_size(128)
fn walk(@builtin(workgroup_id) group: vec3<u32>, @builtin(local_invocation_index) thread: u32) {
    let stride = parameters.width + 1u;
    for (var i = thread; i < stride; i += THREADS) {
        query[i] = queries[group.x * stride + i];
    }
    var half = 0u;
    var count = 0u;
    for (var start = 0u; start < parameters.seeds; start += THREADS) {
        if (start + thread < parameters.seeds) {
            take(seeds[start + thread]);
        }
        count = merge(thread, half, count);
        half = POOL - half;
    }
    // As many steps as candidates expand all that stay in the pool, and some that do not.
    for (var steps = 0u; steps < 2u * parameters.length + 64u; steps++) {
        if (thread == 0u) {
            atomicStore(&first, POOL);
        }
        workgroupBarrier();
        for (var i = thread; i < count; i += THREADS) {
            if ((pool[half + i].x & EXPANDED) == 0u) {
                atomicMin(&first, i);
                break;
            }
        }
        let expanded = workgroupUniformLoad(&first);
        if (expanded == POOL) {
            break;
        }
        let row = (pool[half + expanded].x >> 2u) * parameters.degree;
        workgroupBarrier();
        if (thread == 0u) {
            pool[half + expanded].x |= EXPANDED;
        }
        for (var i = thread; i < parameters.degree; i += THREADS) {
            let link = links[row + i];
            if (link != 0u) {
                take(link - 1u);
            }
        }
        count = merge(thread, half, count);
        half = POOL - half;
    }
    for (var i = thread; i < parameters.length; i += THREADS) {
        var found = NONE;
        if (i < count) {
            found = pool[half + i];
            found.x &= ~EXPANDED;
        }
        nearest[group.x * parameters.length + i] = found;
    }
}
