package resource

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/vmm/bootspec"
)

func TestContainerWithoutDataIsNotSaidToLoseDisks(t *testing.T) {
	if got := describeEmptied([]string{bootspec.WritableLayerDisk}); strings.Contains(got, "disk") {
		t.Errorf("the forecast for a writable layer is %q", got)
	}
}
