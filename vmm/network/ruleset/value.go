package ruleset

import (
	"encoding/binary"
	"slices"
)

// truth is the result of a condition. With this order, min is "and", and max is "or".
type truth int

const (
	no truth = iota - 1
	maybe
	yes
)

func truthOf(condition bool) truth {
	if condition {
		return yes
	}
	return no
}

func (t truth) not() truth { return -t }

func (t truth) invertedIf(condition bool) truth {
	if condition {
		return t.not()
	}
	return t
}

// cell is a byte from 0 to 255, or one of the following constants.
type cell int16

const (
	// unknown may be any byte.
	unknown cell = -1
	// unnamed belongs to a value that no rule names: the value equals no constant, and is in no range or set.
	unnamed cell = -2
)

// value is a field of a packet, or the content of registers.
type value []cell

func known(data ...byte) value {
	v := make(value, len(data))
	for i, b := range data {
		v[i] = cell(b)
	}
	return v
}

func repeated(c cell, size int) value { return slices.Repeat(value{c}, size) }
func native(n uint32) value           { return known(binary.NativeEndian.AppendUint32(nil, n)...) }
func portBytes(port uint16) []byte    { return binary.BigEndian.AppendUint16(nil, port) }

// part returns size cells from an offset on. Those beyond the end are unknown.
func (v value) part(offset, size int) value {
	result := repeated(unknown, size)
	copy(result, v[min(offset, len(v)):])
	return result
}

// equals compares the beginning of the value with a constant.
func (v value) equals(constant []byte) truth {
	result := yes
	for i, c := range v.part(0, len(constant)) {
		if c == unknown {
			result = maybe
		} else if c != cell(constant[i]) {
			return no
		}
	}
	return result
}

// atLeast compares the beginning of the value with a constant, both as big-endian numbers.
func (v value) atLeast(constant []byte) truth {
	for i, c := range v.part(0, len(constant)) {
		if c == unknown {
			return maybe
		}
		if c != cell(constant[i]) {
			return truthOf(c > cell(constant[i]))
		}
	}
	return yes
}

func (v value) atMost(constant []byte) truth {
	return max(v.atLeast(constant).not(), v.equals(constant))
}

func (v value) between(first, last []byte) truth { return min(v.atLeast(first), v.atMost(last)) }

// masked returns (v & mask) ^ xor.
func (v value) masked(mask, xor []byte) value {
	result := v.part(0, len(mask))
	for i, c := range result {
		if c >= 0 || mask[i] == 0 {
			result[i] = cell(byte(c)&mask[i] ^ xor[i])
		}
	}
	return result
}
