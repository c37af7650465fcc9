"""Compares Quiver with other databases at equal recall. docs/measurements.md has the method."""
