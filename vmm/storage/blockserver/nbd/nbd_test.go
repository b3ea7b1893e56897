package nbd

import (
	"bytes"
	"io"
	"testing"
)

func request(command Command, offset uint64, length uint32, data string) []byte {
	b := be.AppendUint16(be.AppendUint16(be.AppendUint32(nil, requestMagic), 0), uint16(command))
	return append(be.AppendUint32(be.AppendUint64(be.AppendUint64(b, 9), offset), length), data...)
}

func FuzzServer(f *testing.F) {
	const size = 4 << 20
	handshake := "\x00\x00\x00\x03" + optionMagic + "\x00\x00\x00\x08\x00\x00\x00\x00" + optionMagic + "\x00\x00\x00\x07\x00\x00\x00\x02ab"
	for _, q := range [][]byte{
		request(Write, size-2, 2, "ok"), request(Write, size-1, 2, "no"), request(Trim, 1<<64-1, 2, ""), request(Read, 0, MaxData+1, ""),
		request(Write, 0, MaxData+1, ""), request(5, 0, 1, ""), request(WriteZeroes, size, 1, ""),
	} {
		f.Add(append([]byte(handshake), q...))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		r := bytes.NewReader(data)
		for err := Negotiate(r, io.Discard, size); err == nil; {
			var q Request
			if q, err = ReadRequest(r, size); err != nil || q.Command == Invalid {
				continue
			}
			isKnown := q.Command <= WriteZeroes && q.Command != 5
			if !isKnown || q.Offset > size || q.Offset+q.Length > size || (q.Command <= Write && q.Length > MaxData) ||
				(q.Command == Write && uint64(len(q.Data)) != q.Length) {
				t.Fatalf("accepted the command %d with %d bytes at %d", q.Command, q.Length, q.Offset)
			}
		}
	})
}
