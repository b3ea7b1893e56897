package shim

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"strings"
	"testing"
)

var testPage = Page{Host: testHost, Lease: 15 * second, Deadline: 123 * second}

// The layout is frozen: a shim of an older release reads it. If this test
// fails, the change is wrong, not the test.
func TestPageLayout(t *testing.T) {
	b, err := EncodePage(testPage)
	if err != nil {
		t.Fatal(err)
	}
	want := "424c584c45415345" + "01000000" + "00000000" + // magic, version
		"0300000000000000" + "0700000000000000" + // generation, epoch
		"6e62c347663341278433" + "8d72daad827e" + // boot id
		"02" + "6831" + strings.Repeat("00", 61) + // host id
		"00d6117e03000000" + "00000000" // L
	if got := hex.EncodeToString(b[:checksumAt]); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if got := hex.EncodeToString(b[checksumAt:136]); got != "386e33bc"+"000e5fa31c000000" {
		t.Errorf("checksum and deadline: %s", got)
	}
	if len(bytes.Trim(b[136:], "\x00")) != 0 || len(b) != 4096 {
		t.Error("tail is not zero")
	}
	if p, err := DecodePage(b); err != nil || p != testPage {
		t.Errorf("decoded %+v, %v", p, err)
	}
	if name := PageName(testPage); name != "g3-"+testBoot+"-e7-15000000000ns.lease" {
		t.Error(name)
	}
}

// Any flipped bit before the deadline is refused.
func TestPageBitRot(t *testing.T) {
	b, _ := EncodePage(testPage)
	for i := range DeadlineAt * 8 {
		b[i/8] ^= 1 << (i % 8)
		if _, err := DecodePage(b); !errors.Is(err, ErrPage) {
			t.Fatalf("bit %d flipped: %v", i, err)
		}
		b[i/8] ^= 1 << (i % 8)
	}
	if _, err := DecodePage(b[:PageSize-1]); !errors.Is(err, ErrPage) {
		t.Error("a short page passed")
	}
}

func FuzzPage(f *testing.F) {
	b, _ := EncodePage(testPage)
	f.Add(b[:136])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, head []byte) {
		b := make([]byte, PageSize)
		copy(b, head)
		p, err := DecodePage(b)
		if err != nil {
			if !errors.Is(err, ErrPage) || p != (Page{}) {
				t.Fatalf("%+v, %v", p, err)
			}
			return
		}
		again, err := EncodePage(p)
		if err != nil || !bytes.Equal(again[:136], b[:136]) {
			t.Fatalf("%+v does not encode as it was: %v", p, err)
		}
	})
}

func TestPageKeepsLongestHostID(t *testing.T) {
	p := Page{Host{strings.Repeat("h", 63), 1<<63 + 1, testBoot, 1<<63 + 2}, 1<<63 + 3, 1<<63 + 4, 1<<63 + 5}
	b, err := EncodePage(p)
	wantEqual(t, err, nil)
	got, err := DecodePage(b)
	wantEqual(t, err, nil)
	wantEqual(t, got, p)
}

func TestPageNeedsValidHost(t *testing.T) {
	for _, id := range []string{"", "a\x00b", strings.Repeat("h", 64)} {
		_, err := EncodePage(Page{Host: Host{ID: id, Boot: testBoot}})
		wantError(t, err, ErrPage, "host id must have 1 to 63 bytes")
	}
	boots := []string{"", testBoot[:35], testBoot + "0"}
	for i := range testBoot {
		boots = append(boots, testBoot[:i]+"A"+testBoot[i+1:])
	}
	for _, boot := range boots {
		_, err := EncodePage(Page{Host: Host{ID: "h", Boot: boot}})
		wantError(t, err, ErrPage, "boot id")
	}
}

func TestBootIDSurvivesWithEveryDigit(t *testing.T) {
	const id = "01234567-89ab-cdef-fedc-ba9876543210"
	b, err := parseBoot(id)
	wantEqual(t, err, nil)
	wantEqual(t, formatBoot(b), id)
}

func TestPageWithRightChecksumIsStillChecked(t *testing.T) {
	for _, c := range []struct {
		offset int
		value  byte
		cause  string
	}{
		{7, 'X', "wrong magic"}, {8, 2, "version 2, not 1"},
		{12, 1, "reserved"}, {15, 1, "reserved"}, {120, 1, "reserved"}, {123, 1, "reserved"},
		{48, 1, "host id"}, {48, 3, "host id"}, {48, 64, "host id"}, {111, 'x', "host id"},
	} {
		b, _ := EncodePage(testPage)
		b[c.offset] = c.value
		binary.LittleEndian.PutUint32(b[checksumAt:], crc32.Checksum(b[:checksumAt], castagnoli))
		_, err := DecodePage(b)
		wantError(t, err, ErrPage, c.cause)
	}
	_, err := DecodePage(make([]byte, 4097))
	wantError(t, err, ErrPage, "4097 bytes, not 4096")
}
