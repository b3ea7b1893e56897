package restore

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/rpc/apierr"
)

// at returns the fields of a request that names the backups with some numbers.
func at(numbers ...int) (fields string) {
	for _, number := range numbers {
		fields += fmt.Sprintf(` backup_ids: "%08d"`, number)
	}
	return fields
}

// wantAdvice checks how the advice of a refusal ends.
func (s *scene) wantAdvice(request, end string) {
	s.t.Helper()
	_, err := s.tryPlan(request)
	refusal, _ := apierr.Refused(err)
	if !strings.HasSuffix(refusal.GetAdvice(), end) {
		s.t.Errorf("{%s} returns %v, want the advice %q", request, err, end)
	}
}

func TestOlderShareReplacesMissingOneOnlyByID(t *testing.T) {
	s := newSharingScene(t, map[string]string{"db": `source: "/srv/db"`})
	s.backUpWithShares("db", "/srv/db")
	s.backUpWithShares("db", "/srv/db")
	s.backUp("db")
	s.missing = []string{"00000002"}

	s.wantRefusal(`name: "db"`+at(3), "00000002 of db is missing")
	s.wantAdvice(`name: "db"`+at(3), "with --at 00000003 --at 00000001")
	s.wantPlan(`name: "db"`+at(3, 1), "db@3", "/srv/db@1")
	s.wantPlan(`name: "db"`+at(1), "db@1", "/srv/db@1")
}

func TestOlderVMReplacesMissingOneOnlyByID(t *testing.T) {
	s := newScene(t)
	s.addVM("shop-db", withDisk)
	s.addVM("shop-web", withDisk)
	s.backUp("shop-db")
	s.backUp("shop-web")
	s.backUp("shop-db")
	s.backUp("shop-web")

	s.missing = []string{"00000003"}
	s.wantAdvice(`name: "shop"`+at(4), "with --at 00000004 --at 00000001")
	s.wantPlan(`name: "shop"`+at(4, 1), "shop-db@1", "shop-web@4")

	// The missing backup is later than the named one, or older than the one that is used.
	s.wantPlan(`name: "shop"`+at(2), "shop-db@1", "shop-web@2")
	s.missing = []string{"00000001"}
	s.wantPlan(`name: "shop"`+at(4), "shop-db@3", "shop-web@4")

	// A VM without any existing backup does not block the others.
	s.missing = []string{"00000001", "00000003"}
	wantNote(t, s.wantPlan(`name: "shop"`+at(4), "shop-web@4"), "shop-db has no backup")
}

func TestUnreadableBackupRequiresTheIDOfEachPart(t *testing.T) {
	s := newScene(t)
	s.addVM("shop-db", withDisk)
	s.addVM("shop-web", withDisk)
	s.backUp("shop-db")
	s.backUp("shop-web")
	s.unreadable = errors.New("a snapshot is damaged")

	s.wantAdvice(`name: "shop"`+at(2), "with --at 00000002 --at 00000001")
	s.wantPlan(`name: "shop"`+at(2, 1), "shop-db@1", "shop-web@2")
}
