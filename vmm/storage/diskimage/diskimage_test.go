package diskimage

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
)

// qcow2Header returns the header of a 5 GiB image, modified by change.
func qcow2Header(change func(head []byte)) []byte {
	h := make([]byte, Head)
	copy(h, qcow2Magic)
	binary.BigEndian.PutUint32(h[4:], 3)
	binary.BigEndian.PutUint32(h[20:], 16)
	binary.BigEndian.PutUint64(h[24:], 5<<30)
	if change != nil {
		change(h)
	}
	return h
}

func TestRecognise(t *testing.T) {
	for name, c := range map[string]struct {
		head []byte
		size uint64
		why  string
	}{
		"empty":             {nil, 0, ""},
		"raw":               {make([]byte, Head), 0, ""},
		"boot sector":       {append(make([]byte, 510), 0x55, 0xaa), 0, ""},
		"qcow2":             {qcow2Header(nil), 5 << 30, ""},
		"qcow2 version 2":   {qcow2Header(func(h []byte) { h[7] = 2; copy(h[72:], "an extension") }), 5 << 30, ""},
		"half a header":     {qcow2Header(nil)[:40], 0, "only 40 bytes"},
		"backing file":      {qcow2Header(func(h []byte) { h[15] = 200 }), 0, "backing file"},
		"external data":     {qcow2Header(func(h []byte) { h[79] = 4 }), 0, "in another file"},
		"encrypted":         {qcow2Header(func(h []byte) { h[35] = 1 }), 0, "encrypted"},
		"a newer feature":   {qcow2Header(func(h []byte) { h[78] = 1 }), 0, "unknown features"},
		"huge L1 table":     {qcow2Header(func(h []byte) { h[36] = 1 }), 0, "impossible"},
		"absurd":            {qcow2Header(func(h []byte) { h[24] = 0xff }), 0, "claims"},
		"VMDK":              {[]byte("KDMV\x01\x00\x00\x00"), 0, "VMDK"},
		"VDI":               {append(make([]byte, 64), 0x7f, 0x10, 0xda, 0xbe), 0, "VDI"},
		"compressed by xz":  {[]byte("\xfd7zXZ\x00\x00"), 0, "unxz"},
		"no VDI, and short": {make([]byte, 30), 0, ""},
	} {
		size, err := Recognise(c.head)
		if size != c.size || (err != nil) != (c.why != "") {
			t.Errorf("%s: %d, %v", name, size, err)
		}
		if err != nil && (!errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), c.why)) {
			t.Errorf("%s: %v, want %q", name, err, c.why)
		}
	}
}
