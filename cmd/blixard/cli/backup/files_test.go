package backup

import (
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestSeveralFilesBecomeOneDocumentEach(t *testing.T) {
	got := joinDocuments([]*blixardv1.ProjectFile{
		{Path: "compose.yaml", Content: []byte("# The shop.\n---\nname: shop\n")},
		{Path: "compose.override.yaml", Content: []byte("name: test")},
	})
	const want = "# compose.yaml\n# The shop.\n---\nname: shop\n---\n# compose.override.yaml\nname: test\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
