// Lower bounds of distances; bounds.rs has the arithmetic.
//
// A code is a vec4 of terms, and then 16 numbers of 8 bits in each vec4.

// The sum of the products of 16 numbers.
fn products(a: vec4<u32>, b: vec4<u32>) -> i32 {
    return dot4I8Packed(a.x, b.x) + dot4I8Packed(a.y, b.y) + dot4I8Packed(a.z, b.z) + dot4I8Packed(a.w, b.w);
}

// The bound for a row and a query with these terms, and this sum of all products.
fn lower_bound(row: vec4<u32>, query: vec4<u32>, product: i32) -> f32 {
    let a = bitcast<vec4<f32>>(row);
    let b = bitcast<vec4<f32>>(query);
    return (a.y + b.y) + (f32(product) * a.x) * b.x - (a.z * b.z + a.w * b.w);
}

