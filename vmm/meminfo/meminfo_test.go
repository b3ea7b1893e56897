package meminfo

import (
	"fmt"
	"testing"
	"testing/fstest"
)

const gib = 1 << 30

// A machine with 16 GiB, of which the kernel reports 2 GiB as available.
const machine = `MemTotal:       16777216 kB
MemFree:         1048576 kB
MemAvailable:    2097152 kB
HugePages_Total:       0
`

// arcstats returns a file in the format of OpenZFS 2, with a minimum size of 1 GiB. Its ghost lists hold no data.
func arcstats(size, evictable uint64) string {
	return fmt.Sprintf(`9 1 0x01 147 39984 5809658001 143899331450
name                            type data
hits                            4    77737403
c                               4    8589934592
c_min                           4    1073741824
c_max                           4    8589934592
size                            4    %d
compressed_size                 4    32377681
mru_evictable_data              4    %[2]d
mru_evictable_metadata          4    %[2]d
mru_ghost_evictable_data        4    4294967296
mfu_evictable_data              4    %[2]d
mfu_evictable_metadata          4    %[2]d
memory_available_bytes          3    -52428800
`, size, evictable/4)
}

func TestCacheOfZFSIsAvailable(t *testing.T) {
	for _, test := range []struct {
		name, arcstats string
		want           uint64
	}{
		{"without ZFS", "", 2 * gib},
		{"the minimum size stays", arcstats(8*gib, 8*gib), 9 * gib},
		{"buffers in use stay", arcstats(8*gib, 3*gib), 5 * gib},
		{"below the minimum size", arcstats(gib/2, gib/2), 2 * gib},
		{"a container on a larger machine", arcstats(64*gib, 60*gib), 16 * gib},
	} {
		proc := fstest.MapFS{"meminfo": {Data: []byte(machine)}}
		if test.arcstats != "" {
			proc["spl/kstat/zfs/arcstats"] = &fstest.MapFile{Data: []byte(test.arcstats)}
		}

		got, err := readFrom(proc)
		if want := (Memory{TotalBytes: 16 * gib, AvailableBytes: test.want}); err != nil || got != want {
			t.Errorf("%s: got %+v, %v; want %+v", test.name, got, err, want)
		}
	}
}
