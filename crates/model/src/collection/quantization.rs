//! Quantization of dense vectors (docs/vectors.md).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Memory;

/// The quantization, as the protocol names it. Quantized vectors have 8, 4 or 1 bits per dimension; other sizes are
/// rounded up to the next of these.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum QuantizationConfig {
    Scalar(ScalarQuantization),
    Product(ProductQuantization),
    Binary(BinaryQuantization),
    Turbo(TurboQuantization),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScalarQuantization {
    #[serde(rename = "type")]
    pub kind: ScalarType,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quantile: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub always_ram: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ScalarType {
    #[default]
    Int8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ProductQuantization {
    pub compression: CompressionRatio,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub always_ram: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BinaryQuantization {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub always_ram: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<BinaryEncoding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub query_encoding: Option<BinaryQueryEncoding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TurboQuantization {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub always_ram: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bits: Option<TurboBits>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Memory>,
}

/// The compression ratio of quantized vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CompressionRatio {
    X4,
    X8,
    X16,
    X32,
    X64,
}

/// Bits per dimension in binary quantization.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BinaryEncoding {
    OneBit,
    TwoBits,
    OneAndHalfBits,
}

/// How a query is encoded for comparison with binary quantized vectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum BinaryQueryEncoding {
    Default,
    Binary,
    Scalar4Bits,
    Scalar8Bits,
}

/// Bits per dimension in Turbo quantization.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TurboBits {
    Bits1,
    Bits1_5,
    Bits2,
    Bits4,
    Bits8,
}

/// A new quantization, or `"Disabled"`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "QuantizationConfigDiff")]
#[serde(untagged, expecting = "expected a quantization or \"Disabled\"")]
pub enum QuantizationChange {
    Disabled(Disabled),
    Set(QuantizationConfig),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Disabled {
    #[default]
    Disabled,
}

impl QuantizationConfig {
    /// Bits per number of the codes used for it.
    pub fn bits(&self) -> u32 {
        match self {
            QuantizationConfig::Scalar(_) => 8,
            QuantizationConfig::Product(product) => match product.compression {
                CompressionRatio::X4 => 8,
                CompressionRatio::X8 | CompressionRatio::X16 => 4,
                CompressionRatio::X32 | CompressionRatio::X64 => 1,
            },
            QuantizationConfig::Binary(binary) => match binary.encoding {
                None | Some(BinaryEncoding::OneBit) => 1,
                Some(BinaryEncoding::TwoBits | BinaryEncoding::OneAndHalfBits) => 4,
            },
            QuantizationConfig::Turbo(turbo) => match turbo.bits {
                Some(TurboBits::Bits8) => 8,
                None | Some(TurboBits::Bits4 | TurboBits::Bits2 | TurboBits::Bits1_5) => 4,
                Some(TurboBits::Bits1) => 1,
            },
        }
    }

    /// Whether codes are on disk, too, where vectors are.
    pub fn is_on_disk(&self) -> bool {
        let (QuantizationConfig::Scalar(ScalarQuantization { always_ram, memory, .. })
        | QuantizationConfig::Product(ProductQuantization { always_ram, memory, .. })
        | QuantizationConfig::Binary(BinaryQuantization { always_ram, memory, .. })
        | QuantizationConfig::Turbo(TurboQuantization { always_ram, memory, .. })) = self;
        memory.map_or(*always_ram == Some(false), |memory| memory != Memory::Pinned)
    }
}

impl QuantizationChange {
    /// The quantization after the change.
    pub fn applied(&self) -> Option<&QuantizationConfig> {
        match self {
            QuantizationChange::Disabled(_) => None,
            QuantizationChange::Set(config) => Some(config),
        }
    }
}
