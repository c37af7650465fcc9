//! Linear layers, which take nearly all of a model's time. Their weights are packed for the processor's kernel once.

use rten_gemm::{BiasVector, GemmExecutor, GemmInputA, GemmInputB, GemmOptions, PackedBMatrix, QuantParams};
use rten_simd::SimdOp;
use rten_tensor::Matrix;
use rten_vecmath::{ExtendInit, MinMax, Quantize};

use super::weights::Weights;
use crate::Error;

/// `input * weights^T + bias`, for each row of the input.
pub(super) struct Linear {
    inputs: usize,
    bias: Vec<f32>,
    weights: Packed,
}

enum Packed {
    Float(PackedBMatrix<f32>),
    /// With the step of each output's weights.
    Quantized(PackedBMatrix<i8>, Vec<f32>),
}

/// Multiplies unsigned inputs by signed weights.
type IntegerGemm = GemmExecutor<u8, i8, i32>;

impl Linear {
    /// The layers of these names as one, whose outputs are theirs side by side.
    pub(super) fn load(weights: &Weights, names: &[String], inputs: usize) -> Result<Linear, String> {
        let (mut matrix, mut bias) = (Vec::new(), Vec::new());
        for name in names {
            let rows = weights.rows(&format!("{name}.weight"), inputs)?;
            bias.extend(weights.row(&format!("{name}.bias"), rows.len() / inputs)?);
            matrix.extend(rows);
        }
        Ok(Linear::new(&matrix, bias, weights.is_quantized))
    }

    /// `matrix` has a row for each number of `bias`.
    pub(super) fn new(matrix: &[f32], bias: Vec<f32>, is_quantized: bool) -> Linear {
        let shape @ [_, inputs] = [bias.len(), matrix.len() / bias.len()];
        if !is_quantized {
            let packed = GemmExecutor::<f32>::new().prepack_b(Matrix::from_data(shape, matrix).transposed());
            return Linear { inputs, bias, weights: Packed::Float(packed) };
        }
        let gemm = IntegerGemm::new();
        // Without VNNI two products are added in 16 bits, which leaves 7 for a weight.
        let largest = if gemm.may_saturate() { 63.0 } else { 127.0 };
        let step = |row: &[f32]| row.iter().fold(f32::EPSILON, |most, weight| most.max(weight.abs())) / largest;
        let steps: Vec<f32> = matrix.chunks_exact(inputs).map(step).collect();
        let rows = matrix.chunks_exact(inputs).zip(&steps);
        let codes: Vec<i8> =
            rows.flat_map(|(row, step)| row.iter().map(move |one| (one / step).round() as i8)).collect();
        let packed = gemm.prepack_b(Matrix::from_data(shape, &codes[..]).transposed());
        Linear { inputs, bias, weights: Packed::Quantized(packed, steps) }
    }

    pub(super) fn outputs(&self) -> usize {
        self.bias.len()
    }

    /// `output` is overwritten; its memory is used again.
    pub(super) fn apply(&self, input: &[f32], output: &mut Vec<f32>) -> Result<(), Error> {
        let shape @ [rows, _] = [input.len() / self.inputs, self.inputs];
        output.resize(rows * self.outputs(), 0.0);
        match &self.weights {
            Packed::Float(weights) => {
                let options = GemmOptions { bias: Some(BiasVector::Row(&self.bias)), ..GemmOptions::default() };
                let input = GemmInputA::Unpacked(Matrix::from_data(shape, input));
                GemmExecutor::new().gemm(output, input, GemmInputB::Packed(weights), options).map_err(Error::failed)
            }
            Packed::Quantized(weights, steps) => self.apply_quantized(input, (weights, steps), output),
        }
    }

    /// Each row of the input is rounded by its own range, so that it does not depend on the others.
    fn apply_quantized(
        &self,
        input: &[f32],
        (weights, steps): (&PackedBMatrix<i8>, &[f32]),
        output: &mut [f32],
    ) -> Result<(), Error> {
        let (mut codes, mut zeros, mut row_steps) = (Vec::with_capacity(input.len()), Vec::new(), Vec::new());
        for row in input.chunks_exact(self.inputs) {
            let (least, most) = MinMax::new(row).dispatch();
            let step = (most.max(0.0) - least.min(0.0)).max(f32::EPSILON) / 255.0;
            let zero = (-least / step).round() as u8;
            codes.extend_init(|free| Quantize::new(row, &mut free[..row.len()], 1.0 / step, zero).dispatch());
            zeros.push(zero);
            row_steps.push(step);
        }
        let mut sums = vec![0; output.len()];
        let codes = GemmInputA::Unpacked(Matrix::from_data([zeros.len(), self.inputs], &codes[..]));
        let options = GemmOptions { a_quant: Some(QuantParams { zero_point: &zeros }), ..GemmOptions::default() };
        IntegerGemm::new().gemm(&mut sums, codes, GemmInputB::Packed(weights), options).map_err(Error::failed)?;
        let rows = output.chunks_exact_mut(self.outputs()).zip(sums.chunks_exact(self.outputs()));
        for ((row, sums), row_step) in rows.zip(row_steps) {
            for (((value, sum), step), bias) in row.iter_mut().zip(sums).zip(steps).zip(&self.bias) {
                *value = *sum as f32 * row_step * step + bias;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_weights_give_the_product_of_the_definition() {
        let mut random = fastrand::Rng::with_seed(1);
        for (rows, inputs, outputs) in [(1, 384, 1), (7, 5, 33), (70, 1_100, 130)] {
            let mut numbers = |len| (0..len).map(|_| random.f32() * 2.0 - 0.7).collect::<Vec<f32>>();
            let (input, matrix, bias) = (numbers(rows * inputs), numbers(outputs * inputs), numbers(outputs));
            for (is_quantized, tolerance) in [(false, 1e-4), (true, 0.03)] {
                let mut output = vec![f32::NAN; 3];
                Linear::new(&matrix, bias.clone(), is_quantized).apply(&input, &mut output).unwrap();
                assert_eq!(output.len(), rows * outputs);
                for (at, got) in output.iter().enumerate() {
                    let (row, column) = (&input[at / outputs * inputs..], &matrix[at % outputs * inputs..][..inputs]);
                    let want = row.iter().zip(column).map(|(a, b)| a * b).sum::<f32>() + bias[at % outputs];
                    assert!((got - want).abs() < tolerance * (inputs as f32).sqrt(), "{got} is not {want}");
                }
            }
        }
    }
}
