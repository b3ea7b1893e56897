package gate

import (
	"testing"
	"time"

	"github.com/blixard/blixard/core/cluster"
)

func TestBudgetOfChangesRefills(t *testing.T) {
	b, p, now := budgets{spent: map[string]spending{}}, cluster.Principal{Name: "ann"}, time.Now()
	for _, want := range []int{budgetChanges, changesPerSecond} {
		got := 0
		for got <= want && b.spend(p, 1, now) == nil {
			got++
		}
		if now = now.Add(time.Second); got != want {
			t.Errorf("%d changes, want %d", got, want)
		}
	}
}
