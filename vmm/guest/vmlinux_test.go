package guest

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
)

// bzImage wraps a payload in a minimal boot header.
func bzImage(payload []byte) []byte {
	const setup = 5 * 512
	image := make([]byte, setup, setup+len(payload))
	image[0x1f1] = 4
	copy(image[0x202:], "HdrS")
	binary.LittleEndian.PutUint16(image[0x206:], 0x20f)
	binary.LittleEndian.PutUint32(image[0x24c:], uint32(len(payload)))
	return append(image, payload...)
}

// The files testdata/code.* contain this text, compressed with the options of the kernel's build
// (scripts/Makefile.lib). The byte E8 is a call, which xz's filter for x86 code changes.
var code = elf + strings.Repeat("call \xe8\x10\x00\x00\x00 and return ", 20_000)

func compressedCode(t testing.TB, format string) []byte {
	data, err := os.ReadFile("testdata/code." + format)
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func vmlinux(image []byte) ([]byte, error) {
	var kernel bytes.Buffer
	err := Vmlinux(&kernel, bytes.NewReader(image))
	return kernel.Bytes(), err
}

func withSize(p []byte, n int) []byte { return binary.LittleEndian.AppendUint32(p, uint32(n)) }

func TestVmlinuxUnpacksEachCompressionWithoutPrograms(t *testing.T) {
	t.Setenv("PATH", "")
	payloads := map[string][]byte{"plain": []byte(code), "gz": compressedCode(t, "gz")}
	for _, format := range []string{"bz2", "lzma", "xz", "lzo", "lz4", "zst"} {
		payloads[format] = withSize(compressedCode(t, format), len(code))
	}
	for format, p := range payloads {
		if got, err := vmlinux(bzImage(p)); err != nil || string(got) != code {
			t.Errorf("%s: %d bytes, %v; want %d", format, len(got), err, len(code))
		}
		if _, err := vmlinux(bzImage(p[:len(p)/2])); format != "plain" && !errors.Is(err, ErrKernel) {
			t.Errorf("half of %s: %v", format, err)
		}
	}
}

func TestVmlinuxRejectsInvalidImages(t *testing.T) {
	lz4 := func(size int, block ...byte) []byte {
		p := []byte{0x02, 0x21, 0x4c, 0x18, byte(len(block)), 0, 0, 0}
		return withSize(append(p, block...), size)
	}
	for name, image := range map[string][]byte{
		"empty":            nil,
		"text":             bytes.Repeat([]byte("no kernel "), 1000),
		"cut short":        bzImage([]byte(code))[:4000],
		"no payload":       bzImage(nil),
		"not ELF":          bzImage(lz4(2, 0x20, 'h', 'i')),
		"unknown":          bzImage([]byte("unknown compression")),
		"lz4 reaches back": bzImage(lz4(9, 0x10, 'h', 9, 0)),
		"lz4 back by none": bzImage(lz4(9, 0x10, 'h', 0, 0)),
		"lz4 unended":      bzImage(lz4(9, 0xf0, 255)),
	} {
		if _, err := vmlinux(image); !errors.Is(err, ErrKernel) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A caller stores the packed kernel after ErrKernel, which must not hide a full disk.
func TestVmlinuxReturnsErrorOfWriter(t *testing.T) {
	_, closed := io.Pipe()
	closed.Close()
	err := Vmlinux(closed, bytes.NewReader(bzImage(compressedCode(t, "gz"))))
	if !errors.Is(err, io.ErrClosedPipe) || errors.Is(err, ErrKernel) {
		t.Errorf("got %v, want only the error of the writer", err)
	}
}

func FuzzVmlinux(f *testing.F) {
	for _, format := range []string{"lzo", "lz4"} {
		f.Add(compressedCode(f, format))
	}
	f.Fuzz(func(t *testing.T, payload []byte) { _, _ = vmlinux(bzImage(withSize(payload, 0))) })
}
