package agent

import (
	"reflect"
	"testing"
	"testing/fstest"
)

func TestSocketsHaveOnlyServersThatOthersReach(t *testing.T) {
	got := readSockets(fstest.MapFS{
		"tcp": {Data: []byte(`sl local_address rem_address st
			0: 0100007F:1538 00000000:0000 0A loopback
			1: 0200D20A:9C40 0300D20A:1538 01 outgoing`)},
		"tcp6": {Data: []byte(`
			0: 00000000000000000000000000000000:0050 - 0A
			1: 0000000000000000FFFF00000200D20A:0050 - 01 open
			2: 0000000000000000FFFF00000200D20A:0050 - 04 still sending
			3: 0000000000000000FFFF00000200D20A:0050 - 06 closed
			4: 0000000000000000FFFF00000100007F:0050 - 01 loopback`)},
		"udp": {Data: []byte("0: 00000000:0035 - 07\n1: 00000000:0044 - 07\n2: 00000000:9C40 - 07")},
	})
	want := Sockets{
		Listening:   []uint16{53, 80},
		Connections: 2,
		TCP:         map[uint16]bool{80: true},
		UDP:         map[uint16]bool{53: false, 68: false, 40000: false},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
