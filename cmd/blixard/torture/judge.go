package torture

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// The names of the judges.
const (
	CommitsJudge   = "commits"
	InstancesJudge = "instances"
	HistoryJudge   = "history"
	RecoveryJudge  = "recovery"
)

// Verdict is the result of one judge.
type Verdict struct {
	Judge string
	// Phrase is the judge's part of the last line.
	Phrase string
	// Violations has a text for each broken promise. Without any, the run has passed this judge.
	Violations []string
}

func (v *Verdict) addViolation(format string, args ...any) {
	v.Violations = append(v.Violations, fmt.Sprintf(format, args...))
}

// Judge returns the verdicts of all judges.
func Judge(r *Record) []Verdict {
	return []Verdict{
		judgeCommits(r.Ledgers),
		judgeInstances(r.Instances),
		judgeHistory(r.History),
		judgeRecovery(r.Recovery),
	}
}

// Summary returns the last line of a run.
func Summary(r *Record, verdicts []Verdict) string {
	phrases := []string{withCommas(len(r.Faults)) + " faults"}
	for _, verdict := range verdicts {
		phrases = append(phrases, verdict.Phrase)
	}
	phrases = append(phrases, "longest outage "+seconds(r.LongestOutage()))
	return strings.Join(phrases, "; ")
}

func seconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }

// withCommas formats a count as 27,918.
func withCommas(count int) string {
	if count < 1000 {
		return strconv.Itoa(count)
	}
	return fmt.Sprintf("%s,%03d", withCommas(count/1000), count%1000)
}
