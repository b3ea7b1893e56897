package gate

import (
	"fmt"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// Each principal has a budget for changes, so that one client can't keep the servers busy.
const (
	// A change costs its size above freeBytes.
	freeBytes      = 4 << 10
	budgetBytes    = 32 << 20
	bytesPerSecond = 16 << 10
	// The number of changes is not limited for admins.
	budgetChanges    = 2000
	changesPerSecond = 20
)

// budgets are token buckets, by principal.
type budgets struct {
	mu    sync.Mutex
	spent map[string]spending
}

type spending struct {
	bytes, changes float64
	at             time.Time
}

func (s spending) refilled(now time.Time) spending {
	seconds := max(0, now.Sub(s.at).Seconds())
	return spending{max(0, s.bytes-seconds*bytesPerSecond), max(0, s.changes-seconds*changesPerSecond), now}
}

// spend charges a principal for a change of a size, or returns how long it must wait.
func (b *budgets) spend(p cluster.Principal, size int, now time.Time) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	s, known := b.spent[p.Name]
	if !known {
		maps.DeleteFunc(b.spent, func(_ string, s spending) bool { return s.refilled(now) == spending{at: now} })
	}
	s = s.refilled(now)
	s.bytes += float64(max(0, size-freeBytes))
	if p.Role != logv1.Role_ROLE_ADMIN {
		s.changes++
	}
	if wait := max((s.bytes-budgetBytes)/bytesPerSecond, (s.changes-budgetChanges)/changesPerSecond); wait > 0 {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", p.Name+" has sent too many or too large changes",
			fmt.Sprintf("try again in %.0f s, and upload large content as files", math.Ceil(wait)))
	}
	b.spent[p.Name] = s
	return nil
}
