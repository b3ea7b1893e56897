// Package wire supports the code that protoc-gen-go-wire generates for all that the log stores, which is
// blixard.log.v1 and the spec, and for the most frequent messages of the public API.
//
// Other code uses Encode, Append, Decode, Clone and Equal of package logv1.
package wire

// Message is a message with a generated encoder and decoder.
type Message interface {
	SizeWire() int
	WriteWire(b []byte, i int) int
	ReadWire(r Reader)
}
