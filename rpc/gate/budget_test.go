package gate

import (
	"testing"
	"time"

	"github.com/blixard/blixard/core/cluster"
)

func TestBudgetOfChangesRefills(t *testing.T) {
	b := budgets{spent: map[string]spending{}}
	p := cluster.Principal{Name: "ann"}
	now := time.Now()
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
