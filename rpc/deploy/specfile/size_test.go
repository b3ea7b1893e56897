package specfile

import (
	"strings"
	"testing"
)

func TestParseSize(t *testing.T) {
	for text, want := range map[string]uint64{
		"0": 0, "1B": 1, "1k": 1024, "512MiB": 512 << 20, "512 MiB": 512 << 20, "512m": 512 << 20, "512Mi": 512 << 20, "512MB": 512 << 20, "010m": 10 << 20,
		"1.5GiB": 1536 << 20, "2T": 2 << 40, "18446744073709551615B": 1<<64 - 1,
	} {
		if got, err := parseSize(text); err != nil || got != want {
			t.Errorf("%s is %d, %v; want %d", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"512": "has no unit", "0.3GiB": "not a whole number of bytes", "0.5B": "not a whole number of bytes", "16777216TiB": "too large",
		"18446744073709551616B": "too large", "-1MiB": "not a size", "1e3MiB": "not a size", "1/2GiB": "not a size", "MiB": "not a size", "1iB": "not a size", "": "not a size",
	} {
		if _, err := parseSize(text); err == nil || !strings.Contains(err.Message, want) {
			t.Errorf("%s: got %v, want %s", text, err, want)
		}
	}
}

func TestSizeFlagsHaveDefaultUnits(t *testing.T) {
	var size Size
	var bytes Bytes
	for _, text := range []string{"1536", "1.5g", "1536MiB"} {
		if err := size.UnmarshalText([]byte(text)); err != nil || size.MiB() != 1536 {
			t.Errorf("the size %s is %d, %v", text, size, err)
		}
	}
	for _, text := range []string{"4096", "4k"} {
		if err := bytes.UnmarshalText([]byte(text)); err != nil || bytes != 4096 {
			t.Errorf("the amount %s is %d, %v", text, bytes, err)
		}
	}
	if err := size.UnmarshalText([]byte("1500k")); err == nil || err.Error() != "1500k is not a multiple of 1MiB; use 2MiB" {
		t.Errorf("1500k: %v", err)
	}
}

func TestZeroSizeIsRejected(t *testing.T) {
	for _, text := range []string{"0", "0MiB"} {
		if _, err := sizeScalar.parse(text); err == nil {
			t.Errorf("a file accepts %s", text)
		}
		if new(Size).UnmarshalText([]byte(text)) == nil {
			t.Errorf("a flag accepts %s", text)
		}
	}
}
