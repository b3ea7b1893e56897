package executor

import (
	"testing"
	"time"
)

func TestOnlyAFloodOfBootReportsIsDelayed(t *testing.T) {
	var budget reportBudget
	now := time.Unix(0, 0)
	for i := range 1000 {
		now = now.Add(time.Minute)
		if delay := budget.spend(now); delay != bootPoll {
			t.Fatalf("with one report in a minute, number %d delays the next by %s", i, delay)
		}
	}

	reports := 0
	for end := now.Add(100 * slowBootPoll); now.Before(end); reports++ {
		now = now.Add(budget.spend(now))
	}
	if reports > 100+freeBootReports {
		t.Errorf("%d reports of a flood have passed", reports)
	}
}
