//go:build linux && amd64

package pid1

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"strings"
	"testing"
)

func TestConfirmedWriterRepeatsOnlyUnconfirmedData(t *testing.T) {
	var stored bytes.Buffer
	// Each connection confirms at most 1,000 bytes, and then breaks.
	w := &confirmedWriter{dial: func() (io.ReadWriteCloser, error) {
		guest, shim := net.Pipe()
		go func() {
			defer shim.Close()
			buf := make([]byte, maxUnconfirmed)
			n, _ := shim.Read(buf)
			n, _ = stored.Write(buf[:min(n, 1000)])
			_, _ = shim.Write(binary.BigEndian.AppendUint32(nil, uint32(n)))
		}()
		return guest, nil
	}}
	want := strings.Repeat("0123456", 10_000)
	if n, err := io.WriteString(w, want); n != len(want) || err != nil || stored.String() != want {
		t.Errorf("wrote %d bytes (%v), and %d are stored; want %d", n, err, stored.Len(), len(want))
	}
}
