//go:build linux && amd64

package pid1

import (
	"slices"
	"testing"
)

func TestOnlyWritableDisksAreFrozen(t *testing.T) {
	got := writableMounts(`22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
23 22 0:21 / /proc rw - proc proc rw
24 22 254:16 / /archive ro - ext4 /dev/vdb ro,norecovery
25 22 254:32 / /my\040"data" ro - ext4 /dev/vdc rw,discard
26 22 0:30 / /share rw - virtiofs www rw
`)
	if !slices.Equal(got, []string{"/", `/my "data"`}) {
		t.Errorf("%q", got)
	}
}
