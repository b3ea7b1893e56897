package links

import (
	"errors"
	"testing"

	"github.com/vishvananda/netlink"
)

func TestDumpIsRepeatedAfterAnInterruption(t *testing.T) {
	for interruptions, want := range map[int]error{0: nil, dumpTries - 1: nil, dumpTries: netlink.ErrDumpInterrupted} {
		calls := 0
		_, err := Dump(func() ([]int, error) {
			calls++
			if calls <= interruptions {
				return nil, netlink.ErrDumpInterrupted
			}
			return nil, nil
		})
		if !errors.Is(err, want) || calls != min(interruptions+1, dumpTries) {
			t.Errorf("with %d interruptions: %d calls, and the error %v", interruptions, calls, err)
		}
	}
}
