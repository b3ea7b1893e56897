package console

import (
	"io"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestTimestampsReplaceMarks(t *testing.T) {
	path := filepath.Join(t.TempDir(), "console.log")
	long := strings.Repeat("x", 100)
	for i, writes := range [][]string{{"one\ntw", "o\n", "cut"}, {}, {" off\n--- attempt 9 ---\n", long + "\n"}} {
		if err := Mark(path, uint32(i+1)); err != nil {
			t.Fatal(err)
		}
		w, err := Append(path, Keep)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range writes {
			time.Sleep(timeResolution)
			io.WriteString(w, text)
		}
		w.Close()
	}
	stamp := regexp.MustCompile(`(?m)^2\S{29} `)
	for _, size := range []int{len(timeLayout) + 1, 4096} {
		var text, position string
		for b := make([]byte, size); ; { // each piece comes from a new reader
			r, err := Open(t.Context(), path, false, 0)
			if err != nil {
				t.Fatal(err)
			}
			r.Resume(position)
			r.AddTimestamps()
			n, err := r.Read(b)
			text = text + string(b[:n])
			position = r.Position()
			r.Close()
			if err != nil {
				break
			}
		}
		got := stamp.ReplaceAllString(text, "T ")
		want := "T one\nT two\nT cut off\nT --- attempt 9 ---\nT " + long + "\n"
		if got != want {
			t.Fatalf("with %d bytes: got %q, want %q", size, got, want)
		}
		if s := stamp.FindAllString(text, -1); s[0] != s[1] || s[1] >= s[2] || s[2] >= s[3] || s[3] >= s[4] {
			t.Errorf("each line must have the time of its first byte: %q", s)
		}
	}
}
