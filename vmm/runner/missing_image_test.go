package runner

import (
	"os"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestImageThatVanishesFromTheDirectoryIsNotCreatedAgain(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, "", "var.img")
	r.wantMarks(flakeWith(nil), r.workFile("var.img"), "1")
	if err := os.Remove(r.workFile("var.img")); err != nil {
		t.Fatal(err)
	}
	r.wantRefusal(flakeWith(nil), "the file is missing")
}

func TestRunnerMayDeleteItsImageInTheDirectory(t *testing.T) {
	t.Parallel()
	r := newMarkingRunner(t, `rm -f var.img; [ $BLIXARD_ATTEMPT != 2 ] || exit 0`, "var.img")
	for _, marks := range []string{"1", "", "3", "4"} {
		r.wantMarks(flakeWith(nil), r.workFile("var.img"), marks)
	}
}

func TestTakeOverRequiresEachImageOfTheFlake(t *testing.T) {
	for name, config := range map[string]*blixardv1.MicrovmConfig{"a volume": listedImage(), "in the directory": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newMarkingRunner(t, "", "var.img")
			a := flakeWith(config)
			a.Runner = &logv1.Runner{StorePath: r.buildRunner(newInstance("1-1", 1), a)}

			err := r.h.newVM("1-1").splitIntoVolumes(t.Context(), a, t.TempDir())
			if err == nil || !strings.Contains(err.Error(), "var.img is missing") {
				t.Errorf("the take-over of an empty directory has ended with %v", err)
			}
		})
	}
}
