// Protobuf messages by field number. The few of TiDB's that are needed here are not worth a module.

package main

import (
	"math"

	"google.golang.org/protobuf/encoding/protowire"

	. "kiva/compat/checks"
)

// message is a decoded message.
type message struct {
	integers map[protowire.Number]uint64
	// Strings, bytes and messages; a repeated field has several.
	parts map[protowire.Number][][]byte
}

func decode(rest []byte) message {
	decoded := message{map[protowire.Number]uint64{}, map[protowire.Number][][]byte{}}
	for len(rest) > 0 {
		number, kind, size := protowire.ConsumeTag(rest)
		Must(protowire.ParseError(size))
		rest = rest[size:]
		switch kind {
		case protowire.VarintType:
			decoded.integers[number], size = protowire.ConsumeVarint(rest)
		case protowire.BytesType:
			var part []byte
			part, size = protowire.ConsumeBytes(rest)
			decoded.parts[number] = append(decoded.parts[number], part)
		default:
			size = protowire.ConsumeFieldValue(number, kind, rest)
		}
		Must(protowire.ParseError(size))
		rest = rest[size:]
	}
	return decoded
}

// first returns the first part with this number, which must exist.
func (m message) first(number protowire.Number) []byte {
	Expect(len(m.parts[number]) > 0, "a message lacks its field %d", number)
	return m.parts[number][0]
}

// encoder is an encoded message, to which its methods add a field.
type encoder []byte

func (e encoder) integer(number protowire.Number, value int64) encoder {
	return protowire.AppendVarint(protowire.AppendTag(e, number, protowire.VarintType), uint64(value))
}

func (e encoder) double(number protowire.Number, value float64) encoder {
	tagged := protowire.AppendTag(e, number, protowire.Fixed64Type)
	return protowire.AppendFixed64(tagged, math.Float64bits(value))
}

func (e encoder) part(number protowire.Number, value []byte) encoder {
	return protowire.AppendBytes(protowire.AppendTag(e, number, protowire.BytesType), value)
}
