package torture

import "testing"

// A change of the production code must not remove a planted bug unnoticed.
func TestPlantsFitTheCode(t *testing.T) {
	if _, err := WriteOverlay(Plants, "../../..", t.TempDir()); err != nil {
		t.Error(err)
	}
}
