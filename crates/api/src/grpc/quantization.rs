//! Conversion of quantization settings (docs/vectors.md, "Quantization").

use quiver_model::collection::{
    BinaryEncoding, BinaryQuantization, BinaryQueryEncoding, CompressionRatio, Disabled, Memory, ProductQuantization,
    QuantizationChange, QuantizationConfig, ScalarQuantization, ScalarType, TurboBits, TurboQuantization,
};

use super::collection_info::wire_from_memory;
use super::config::placement;
use super::pb::binary_quantization_query_encoding::{Setting, Variant};
use super::pb::quantization_config::Quantization;
use super::pb::{self, quantization_config_diff};
use super::point::{choice_from_wire, required};
use crate::checks::{self, At, Checked, ValidationErrors};

/// The quantization of a collection or a vector.
pub(super) fn quantization_from_wire(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::QuantizationConfig,
) -> Checked<QuantizationConfig> {
    let quantization = required(errors, at, wire.quantization)?;
    from_variant(errors, at, quantization)
}

/// A new quantization, or `Disabled`.
pub(super) fn quantization_change(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::QuantizationConfigDiff,
) -> Checked<QuantizationChange> {
    use quantization_config_diff::Quantization as Change;
    let quantization = match required(errors, at, wire.quantization)? {
        Change::Disabled(pb::Disabled {}) => return Ok(QuantizationChange::Disabled(Disabled::Disabled)),
        Change::Scalar(wire) => Quantization::Scalar(wire),
        Change::Product(wire) => Quantization::Product(wire),
        Change::Binary(wire) => Quantization::Binary(wire),
        Change::Turboquant(wire) => Quantization::Turboquant(wire),
    };
    from_variant(errors, at, quantization).map(QuantizationChange::Set)
}

#[expect(deprecated, reason = "clients still send always_ram, and read it back")]
fn from_variant(errors: &mut ValidationErrors, at: At<'_>, wire: Quantization) -> Checked<QuantizationConfig> {
    let config = match wire {
        Quantization::Scalar(wire) => {
            if choice_from_wire::<pb::QuantizationType>(errors, at.field("type"), wire.r#type)?
                == pb::QuantizationType::UnknownQuantization
            {
                return errors.invalid(at.field("type"), "must be specified");
            }
            // Through text, so that 0.99 stays 0.99 and does not become the nearest f32.
            let quantile = wire.quantile.map(|quantile| quantile.to_string().parse().unwrap_or(f64::from(quantile)));
            QuantizationConfig::Scalar(ScalarQuantization {
                kind: ScalarType::Int8,
                quantile,
                always_ram: wire.always_ram,
                memory: placement(errors, at.field("memory"), wire.memory)?,
            })
        }
        Quantization::Product(wire) => QuantizationConfig::Product(ProductQuantization {
            compression: match choice_from_wire(errors, at.field("compression"), wire.compression)? {
                pb::CompressionRatio::X4 => CompressionRatio::X4,
                pb::CompressionRatio::X8 => CompressionRatio::X8,
                pb::CompressionRatio::X16 => CompressionRatio::X16,
                pb::CompressionRatio::X32 => CompressionRatio::X32,
                pb::CompressionRatio::X64 => CompressionRatio::X64,
            },
            always_ram: wire.always_ram,
            memory: placement(errors, at.field("memory"), wire.memory)?,
        }),
        Quantization::Binary(wire) => {
            let encoding = wire.encoding.map(|encoding| {
                choice_from_wire(errors, at.field("encoding"), encoding).map(|encoding| match encoding {
                    pb::BinaryQuantizationEncoding::OneBit => BinaryEncoding::OneBit,
                    pb::BinaryQuantizationEncoding::TwoBits => BinaryEncoding::TwoBits,
                    pb::BinaryQuantizationEncoding::OneAndHalfBits => BinaryEncoding::OneAndHalfBits,
                })
            });
            let query_encoding = wire.query_encoding.and_then(|wire| wire.variant).map(|Variant::Setting(setting)| {
                choice_from_wire(errors, at.field("query_encoding"), setting).map(|setting| match setting {
                    Setting::Default => BinaryQueryEncoding::Default,
                    Setting::Binary => BinaryQueryEncoding::Binary,
                    Setting::Scalar4Bits => BinaryQueryEncoding::Scalar4Bits,
                    Setting::Scalar8Bits => BinaryQueryEncoding::Scalar8Bits,
                })
            });
            QuantizationConfig::Binary(BinaryQuantization {
                always_ram: wire.always_ram,
                encoding: encoding.transpose()?,
                query_encoding: query_encoding.transpose()?,
                memory: placement(errors, at.field("memory"), wire.memory)?,
            })
        }
        Quantization::Turboquant(wire) => {
            let bits = wire.bits.map(|bits| {
                choice_from_wire(errors, at.field("bits"), bits).map(|bits| match bits {
                    pb::TurboQuantBitSize::Bits1 => TurboBits::Bits1,
                    pb::TurboQuantBitSize::Bits15 => TurboBits::Bits1_5,
                    pb::TurboQuantBitSize::Bits2 => TurboBits::Bits2,
                    pb::TurboQuantBitSize::Bits4 => TurboBits::Bits4,
                    pb::TurboQuantBitSize::Bits8 => TurboBits::Bits8,
                })
            });
            QuantizationConfig::Turbo(TurboQuantization {
                always_ram: wire.always_ram,
                bits: bits.transpose()?,
                memory: placement(errors, at.field("memory"), wire.memory)?,
            })
        }
    };
    checks::quantization(errors, at, Some(&config))?;
    Ok(config)
}

/// The settings as they were given.
#[expect(deprecated, reason = "clients still send always_ram, and read it back")]
pub(super) fn wire_from_quantization(config: QuantizationConfig) -> pb::QuantizationConfig {
    let wire_memory = |memory: Option<Memory>| memory.map(|memory| wire_from_memory(memory) as i32);
    let quantization = match config {
        QuantizationConfig::Scalar(ScalarQuantization { kind: ScalarType::Int8, quantile, always_ram, memory }) => {
            Quantization::Scalar(pb::ScalarQuantization {
                r#type: pb::QuantizationType::Int8 as i32,
                quantile: quantile.map(|quantile| quantile as f32),
                always_ram,
                memory: wire_memory(memory),
            })
        }
        QuantizationConfig::Product(ProductQuantization { compression, always_ram, memory }) => {
            let compression = match compression {
                CompressionRatio::X4 => pb::CompressionRatio::X4,
                CompressionRatio::X8 => pb::CompressionRatio::X8,
                CompressionRatio::X16 => pb::CompressionRatio::X16,
                CompressionRatio::X32 => pb::CompressionRatio::X32,
                CompressionRatio::X64 => pb::CompressionRatio::X64,
            };
            let compression = compression as i32;
            Quantization::Product(pb::ProductQuantization { compression, always_ram, memory: wire_memory(memory) })
        }
        QuantizationConfig::Binary(BinaryQuantization { always_ram, encoding, query_encoding, memory }) => {
            let encoding = encoding.map(|encoding| match encoding {
                BinaryEncoding::OneBit => pb::BinaryQuantizationEncoding::OneBit as i32,
                BinaryEncoding::TwoBits => pb::BinaryQuantizationEncoding::TwoBits as i32,
                BinaryEncoding::OneAndHalfBits => pb::BinaryQuantizationEncoding::OneAndHalfBits as i32,
            });
            let query_encoding = query_encoding.map(|encoding| {
                let setting = match encoding {
                    BinaryQueryEncoding::Default => Setting::Default,
                    BinaryQueryEncoding::Binary => Setting::Binary,
                    BinaryQueryEncoding::Scalar4Bits => Setting::Scalar4Bits,
                    BinaryQueryEncoding::Scalar8Bits => Setting::Scalar8Bits,
                };
                pb::BinaryQuantizationQueryEncoding { variant: Some(Variant::Setting(setting as i32)) }
            });
            let memory = wire_memory(memory);
            Quantization::Binary(pb::BinaryQuantization { always_ram, encoding, query_encoding, memory })
        }
        QuantizationConfig::Turbo(TurboQuantization { always_ram, bits, memory }) => {
            let bits = bits.map(|bits| match bits {
                TurboBits::Bits1 => pb::TurboQuantBitSize::Bits1 as i32,
                TurboBits::Bits1_5 => pb::TurboQuantBitSize::Bits15 as i32,
                TurboBits::Bits2 => pb::TurboQuantBitSize::Bits2 as i32,
                TurboBits::Bits4 => pb::TurboQuantBitSize::Bits4 as i32,
                TurboBits::Bits8 => pb::TurboQuantBitSize::Bits8 as i32,
            });
            Quantization::Turboquant(pb::TurboQuantization { always_ram, bits, memory: wire_memory(memory) })
        }
    };
    pb::QuantizationConfig { quantization: Some(quantization) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::status::run;

    #[test]
    fn quantization_is_shown_as_it_was_given() {
        let memory = Some(Memory::Cold);
        let configs = [
            QuantizationConfig::Scalar(ScalarQuantization {
                quantile: Some(0.99),
                always_ram: Some(true),
                ..Default::default()
            }),
            QuantizationConfig::Product(ProductQuantization {
                compression: CompressionRatio::X64,
                always_ram: None,
                memory,
            }),
            QuantizationConfig::Binary(BinaryQuantization {
                always_ram: Some(false),
                encoding: Some(BinaryEncoding::TwoBits),
                query_encoding: Some(BinaryQueryEncoding::Scalar8Bits),
                memory: None,
            }),
            QuantizationConfig::Turbo(TurboQuantization { always_ram: None, bits: Some(TurboBits::Bits1_5), memory }),
        ];
        for config in configs {
            let wire = wire_from_quantization(config.clone());
            assert_eq!(run(|errors| quantization_from_wire(errors, At::Root, wire)), Ok(config));
        }
    }

    #[test]
    fn quantization_can_be_disabled_and_invalid_settings_are_refused() {
        let disabled = quantization_config_diff::Quantization::Disabled(pb::Disabled {});
        let change = pb::QuantizationConfigDiff { quantization: Some(disabled) };
        let change = run(|errors| quantization_change(errors, At::Root, change));
        assert_eq!(change, Ok(QuantizationChange::Disabled(Disabled::Disabled)));
        for quantization in [
            None,
            Some(Quantization::Scalar(pb::ScalarQuantization::default())),
            Some(Quantization::Product(pb::ProductQuantization { compression: 9, ..Default::default() })),
        ] {
            let wire = pb::QuantizationConfig { quantization };
            run(|errors| quantization_from_wire(errors, At::Root, wire)).unwrap_err();
        }
    }
}
