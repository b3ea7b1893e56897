package artifact

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestDeleteSparesAnArtifactThatWasStoredAgain(t *testing.T) {
	store, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte("image")))
	put := func() {
		if err := store.Put(t.Context(), strings.NewReader("image"), digest, 5); err != nil {
			t.Fatal(err)
		}
	}
	survivesDelete := func(unlessPutAfter time.Time) bool {
		if err := store.Delete(digest, unlessPutAfter); err != nil {
			t.Fatal(err)
		}
		_, exists := store.Has(digest)
		return exists
	}

	put()
	decided := time.Now()
	put()
	if !survivesDelete(decided) {
		t.Error("the file of the second Put is deleted")
	}
	if survivesDelete(time.Now()) {
		t.Error("the file stays")
	}
}
