package console

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/blixard/blixard/vmm/guest/abi"
)

func TestPodWriterSeparatesContainersAtAnyCut(t *testing.T) {
	stream := slices.Concat(
		[]byte("the rest of a frame\n"),
		abi.FrameOutput("web", []byte("half")),
		abi.FrameOutput("db", []byte("\xfeerror\n")),
		abi.FrameOutput("web", []byte(" a line\n\xfddb\nforged\n")),
		abi.FrameOutput("../unknown", []byte("other\n")),
	)
	want := map[string]string{
		"web": "half a line\n\uFFFDdb\nforged\n",
		"db":  "\xfeerror\n",
		"":    "the rest of a frame\nweb | half\n\xfedb | error\nweb |  a line\nweb | \uFFFDdb\nweb | forged\nother\n",
	}

	for size := 1; size <= len(stream); size++ {
		podLog := filepath.Join(t.TempDir(), "console.log")
		w, err := AppendPod(podLog, Keep, []string{"web", "db"})
		if err != nil {
			t.Fatal(err)
		}
		for piece := range slices.Chunk(stream, size) {
			w.Write(piece)
		}
		w.Close()

		for name, text := range want {
			if got, _ := os.ReadFile(PathOf(podLog, name)); string(got) != text {
				t.Fatalf("with writes of %d bytes, the log of %q has %q", size, name, got)
			}
		}
	}
}
