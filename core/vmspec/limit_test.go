package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestBandwidthHasLimits(t *testing.T) {
	for _, way := range []string{"receive", "send"} {
		nic := vmForm(t, ".interfaces[0]."+way, image+"interfaces {%s}")
		f := nic.subForm("", `network: "lan" `+way+" {%s}")
		f.subForm(".bytes_per_second", "bytes_per_second: %d").wantRange(text.OutOfRange, 8192, 1<<40)
		f.atField(".bytes_per_second").wantError("", text.OutOfRange, 0, 8192, 1<<40)
		for rate, most := range map[string]int{"10000": 600000, "1000000000": 1 << 30} {
			burst := f.subForm(".burst_bytes", "burst_bytes: %d bytes_per_second: "+rate)
			burst.wantValid(65536, most)
			burst.wantInvalid(text.BurstOutOfRange, 1, 65535, most+1)
		}
	}
}

func TestDiskRatesHaveLimits(t *testing.T) {
	for _, f := range []form{
		vmForm(t, ".boot.disks[0].limit", "boot {"+kernel+`disks {name: "a" size_bytes: 1MiB limit {%s}}}`),
		vmForm(t, ".volumes[0].limit", image+`volumes {volume: "a" limit {%s}}`),
	} {
		f.subForm(".bytes_per_second", "bytes_per_second: %d").wantRange(text.OutOfRange, 65536, 1<<40)
		f.subForm(".ops_per_second", "ops_per_second: %d").wantRange(text.OutOfRange, 0, 1<<32)
	}
}
