package vmm

import (
	"fmt"
	"testing"
)

func TestEnumsPrintTheirNames(t *testing.T) {
	wantEqual(t, fmt.Sprint(Build, Balloon, Alive, Loaded), "Build Balloon Alive Loaded")
	wantEqual(t, (TestDisk + 1).String(), fmt.Sprintf("Verb(%d)", TestDisk+1))
}
