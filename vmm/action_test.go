package vmm

import (
	"fmt"
	"testing"
)

func TestEnumsPrintTheirNames(t *testing.T) {
	wantEqual(t, fmt.Sprint(Build, Balloon, Alive, Loaded), "Build Balloon Alive Loaded")
	wantEqual(t, (Switch + 1).String(), fmt.Sprintf("Verb(%d)", Switch+1))
}
