// The nearest candidates of each query, over as many spans of scores as there are. A workgroup has one query.
//
// Candidates that are nearer than the worst of the `length` nearest go to the end of a list. When it is four times as
// long, it is sorted and cut, which gives a new worst one. So most scores are read once and forgotten. The result does
// not depend on the order in which threads add candidates.

struct Span {
    // The first slot, and how many there are.
    first: u32,
    count: u32,
    // How many candidates are wanted, at most ROOM - STEP.
    length: u32,
    flags: u32,
}

// The first span of a search, and the last one.
const FIRST = 1u;
const LAST = 2u;

var<immediate> span: Span;
// By query, then by slot.
@group(0) @binding(0) var<storage, read> scores: array<f32>;
// A bit per slot of the index, set for those that may be found.
@group(0) @binding(1) var<storage, read> members: array<u32>;
// Between two spans: ROOM candidates per query, their number, and the worst.
@group(0) @binding(2) var<storage, read_write> lists: array<vec2<u32>>;
@group(0) @binding(3) var<storage, read_write> ends: array<vec4<u32>>;
// After the last one: `length` candidates per query, sorted.
@group(0) @binding(4) var<storage, read_write> nearest: array<vec2<u32>>;

const THREADS = 256u;
const ROOM = 2048u;
// Scores between two looks at the length of the list.
const STEP = 1024u;

var<workgroup> list: array<vec2<u32>, 2048>;
var<workgroup> kept: atomic<u32>;

// Sorts the list, which has `count` candidates (bitonic sort).
fn sort(thread: u32, count: u32) {
    let room = 1u << (32u - countLeadingZeros(max(count, 2u) - 1u));
    for (var i = count + thread; i < room; i += THREADS) {
        list[i] = NONE;
    }
    for (var size = 2u; size <= room; size *= 2u) {
        for (var stride = size / 2u; stride > 0u; stride /= 2u) {
            workgroupBarrier();
            for (var i = thread; i < room / 2u; i += THREADS) {
                let low = 2u * i - (i & (stride - 1u));
                let a = list[low];
                let b = list[low + stride];
                if (less(b, a) == ((low & size) == 0u)) {
                    list[low] = b;
                    list[low + stride] = a;
                }
            }
        }
    }
    workgroupBarrier();
}

// Cuts the list to the nearest ones, and returns the worst of them.
fn shrink(thread: u32, count: u32) -> vec2<u32> {
    sort(thread, count);
    if (thread == 0u) {
        atomicStore(&kept, min(count, span.length));
    }
    workgroupBarrier();
    return list[span.length - 1u];
}

@compute @workgroup_size(256)
fn select_nearest(@builtin(workgroup_id) group: vec3<u32>, @builtin(local_invocation_index) thread: u32) {
    let query = group.x;
    var worst = NONE;
    if ((span.flags & FIRST) == 0u) {
        let end = ends[query];
        worst = end.yz;
        for (var i = thread; i < end.x; i += THREADS) {
            list[i] = lists[query * ROOM + i];
        }
        if (thread == 0u) {
            atomicStore(&kept, end.x);
        }
    }
    let count_max = clamp(4u * span.length, THREADS, ROOM - STEP);
    var start = 0u;
    while (start < span.count) {
        let count = workgroupUniformLoad(&kept);
        if (count > count_max) {
            worst = shrink(thread, count);
        }
        // Without a worst one, all are added.
        let end = min(start + select(STEP, THREADS, worst.y == NONE.y), span.count);
        for (var i = start + thread; i < end; i += THREADS) {
            let slot = span.first + i;
            let found = candidate(scores[query * span.count + i], slot);
            let is_member = ((members[slot / 32u] >> (slot % 32u)) & 1u) == 1u;
            if (is_member && less(found, worst)) {
                list[atomicAdd(&kept, 1u)] = found;
            }
        }
        start = end;
    }
    let count = workgroupUniformLoad(&kept);
    if ((span.flags & LAST) == 0u) {
        for (var i = thread; i < count; i += THREADS) {
            lists[query * ROOM + i] = list[i];
        }
        if (thread == 0u) {
            ends[query] = vec4<u32>(count, worst, 0u);
        }
    } else {
        sort(thread, count);
        for (var i = thread; i < span.length; i += THREADS) {
            nearest[query * span.length + i] = select(NONE, list[i], i < count);
        }
    }
}
