// Candidates as in search/nearest.rs, whose u64 is a vec2 here, the lower half first.

// Set once a walk has expanded the candidate.
const EXPANDED = 1u;
const ELIGIBLE = 2u;
// Behind all candidates.
const NONE = vec2<u32>(0xffffffffu, 0xffffffffu);

fn candidate(distance: f32, slot: u32) -> vec2<u32> {
    let bits = bitcast<u32>(distance);
    let ordered = select(bits | 0x80000000u, ~bits, (bits >> 31u) == 1u);
    return vec2<u32>((slot << 2u) | ELIGIBLE, ordered);
}

fn less(a: vec2<u32>, b: vec2<u32>) -> bool {
    return a.y < b.y || (a.y == b.y && a.x < b.x);
}

