package gate

import (
	"context"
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

// spending is how much of its budget a principal has used at a time.
type spending struct {
	bytes, changes float64
	at             time.Time
}

// refilled returns what remains of the spending at a later time.
func (s spending) refilled(now time.Time) spending {
	seconds := max(0, now.Sub(s.at).Seconds())
	return spending{
		bytes:   max(0, s.bytes-seconds*bytesPerSecond),
		changes: max(0, s.changes-seconds*changesPerSecond),
		at:      now,
	}
}

// spend charges a principal for a change with a size in bytes. If that exceeds the budget, spend charges
// nothing, and returns a refusal that says how long to wait.
func (b *budgets) spend(principal cluster.Principal, size int, now time.Time) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	spent, known := b.spent[principal.Name]
	if !known {
		b.forgetRefilled(now)
	}

	spent = spent.refilled(now)
	spent.bytes += float64(max(0, size-freeBytes))
	if principal.Role != logv1.Role_ROLE_ADMIN {
		spent.changes++
	}

	secondsForBytes := (spent.bytes - budgetBytes) / bytesPerSecond
	secondsForChanges := (spent.changes - budgetChanges) / changesPerSecond
	waitSeconds := max(secondsForBytes, secondsForChanges)
	if waitSeconds > 0 {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, "", principal.Name+" has sent too many or too large changes",
			fmt.Sprintf("try again in %.0f s, and upload large content as files", math.Ceil(waitSeconds)))
	}

	b.spent[principal.Name] = spent
	return nil
}

// forgetRefilled removes the principals whose budgets are full again, so that the map does not grow forever.
func (b *budgets) forgetRefilled(now time.Time) {
	maps.DeleteFunc(b.spent, func(_ string, spent spending) bool {
		left := spent.refilled(now)
		return left.bytes == 0 && left.changes == 0
	})
}

// Charge counts work without a command as one change of the caller in ctx, or returns a refusal.
func (s *Submitter) Charge(ctx context.Context) error {
	return s.budgets.spend(CallerOf(ctx).Principal, 0, s.Now())
}
