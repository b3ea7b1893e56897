package torture

import "fmt"

// Ledger has the numbered commits of one subject that stores data.
type Ledger struct {
	Subject string
	// Confirmed has the commits whose success a client has seen.
	Confirmed []int64
	// Stored has the commits that the subject has returned after the last fault.
	Stored []int64
	// Unreadable is why the subject has not returned its commits, or empty.
	Unreadable string
	// Damage has the complaints of checks such as pg_amcheck.
	Damage []string
	// IsRestored is set for a subject after the restore of a backup. Confirmed then ends at the start of that backup.
	IsRestored bool
}

// maxListedCommits limits the numbers in a violation.
const maxListedCommits = 20

// judgeCommits requires that each confirmed commit is stored at the end, and that the data are intact.
// A commit without a confirmation may be stored or not.
func judgeCommits(ledgers []Ledger) Verdict {
	verdict := Verdict{Judge: CommitsJudge}
	confirmed := 0
	lost := 0
	restored := 0
	for _, ledger := range ledgers {
		if ledger.IsRestored {
			restored++
		} else {
			confirmed += len(ledger.Confirmed)
		}

		for _, damage := range ledger.Damage {
			verdict.addViolation("%s is damaged: %s", ledger.Subject, damage)
		}
		if ledger.Unreadable != "" {
			verdict.addViolation("the commits of %s can't be read: %s", ledger.Subject, ledger.Unreadable)
			continue
		}
		if len(ledger.Confirmed) == 0 {
			verdict.addViolation("%s has confirmed no commit, so the run proves nothing", ledger.Subject)
		}

		if missing := ledger.missing(); len(missing) > 0 {
			lost += len(missing)
			verdict.addViolation("%s has lost %d confirmed commits, first %v",
				ledger.Subject, len(missing), missing[:min(len(missing), maxListedCommits)])
		}
	}

	verdict.Phrase = withCommas(confirmed) + " confirmed commits, "
	switch {
	case lost > 0:
		verdict.Phrase += fmt.Sprintf("%s LOST", withCommas(lost))
	case len(verdict.Violations) > 0:
		verdict.Phrase += "NOT SHOWN TO BE INTACT"
	default:
		verdict.Phrase += "0 lost"
	}
	if restored > 0 {
		verdict.Phrase += fmt.Sprintf("; restored backups: %d", restored)
	}
	return verdict
}

// missing returns the confirmed commits that are not stored.
func (l Ledger) missing() (ids []int64) {
	isStored := map[int64]bool{}
	for _, id := range l.Stored {
		isStored[id] = true
	}

	for _, id := range l.Confirmed {
		if !isStored[id] {
			ids = append(ids, id)
		}
	}
	return ids
}
