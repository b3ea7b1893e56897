package vmspec

import (
	"testing"

	"github.com/blixard/blixard/core/text"
)

func TestSizesAreWholeMiB(t *testing.T) {
	for field, layout := range map[string]string{
		".memory_bytes":                       "memory_bytes: %d",
		".image.size_bytes":                   "image {size_bytes: %d}",
		".boot.disks[0].size_bytes":           "boot {disks {size_bytes: %d}}",
		".nixos.disks[0].size_bytes":          "nixos {disks {size_bytes: %d}}",
		".flake.config.memory_bytes":          "flake {config {memory_bytes: %d}}",
		".flake.config.disk_bytes":            "flake {config {disk_bytes: %d}}",
		".flake.config.volumes[0].size_bytes": "flake {config {volumes {size_bytes: %d}}}",
	} {
		vmForm(t, field, layout).wantError(1000, text.NotWholeMiB, 1000, 1)
	}
}

func TestDurationsAreWholeMilliseconds(t *testing.T) {
	for field, layout := range map[string]string{
		".lease":                 "lease {%s}",
		".stop_grace":            "stop_grace {%s}",
		".health.start_period":   "health {start_period {%s}}",
		".health.interval":       "health {interval {%s}}",
		".health.timeout":        "health {timeout {%s}}",
		".health.start_interval": "health {start_interval {%s}}",
	} {
		f := vmForm(t, field, layout)
		f.wantError("", text.DurationZero)
		f.wantError("seconds: -1", text.DurationInvalid, "-1s")
		f.wantError("nanos: 1500000", text.DurationInvalid, "1.5ms")
		f.wantError("seconds: 2 nanos: -1000000", text.DurationInvalid, "1.999s")
		f.wantError("seconds: 4294977", text.DurationInvalid, "1193h2m57s") // would wrap around to 10 s
	}
}
