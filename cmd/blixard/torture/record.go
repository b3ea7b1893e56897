package torture

import "time"

// Record is all that a run has observed. Times count from the start of the run.
type Record struct {
	// Command repeats the schedule.
	Command string
	Length  time.Duration

	Faults   []Injection
	Services []Service

	Ledgers   []Ledger
	Instances []Instance
	History   []Operation
	Recovery  Recovery
}

// Span is an interval of time.
type Span struct{ From, To time.Duration }

// Length returns the time between the two ends.
func (s Span) Length() time.Duration { return s.To - s.From }

// Injection is a fault that has happened.
type Injection struct {
	Span
	Kind string
	// Detail names the victim, and has the result of an operator's command.
	Detail string
}

// Service is what the client of one subject has seen.
type Service struct {
	Name     string
	Requests []Request // in the order of time
}

// Request is one attempt of a client.
type Request struct {
	Span
	Failed bool
}

// shortestOutage keeps the pauses between the requests of a client from counting as outages.
const shortestOutage = 2 * time.Second

// Outages returns the intervals in which no request has succeeded. A slow answer counts too.
func (s Service) Outages() (outages []Span) {
	if len(s.Requests) == 0 {
		return nil
	}

	lastAnswer := s.Requests[0].From
	for i, request := range s.Requests {
		isLast := i == len(s.Requests)-1
		if request.Failed && !isLast {
			continue
		}

		if gap := (Span{From: lastAnswer, To: request.To}); gap.Length() >= shortestOutage {
			outages = append(outages, gap)
		}
		lastAnswer = request.To
	}
	return outages
}

// LongestOutage returns the longest outage of any service.
func (r *Record) LongestOutage() (longest time.Duration) {
	for _, service := range r.Services {
		for _, outage := range service.Outages() {
			longest = max(longest, outage.Length())
		}
	}
	return longest
}

// AnswersSince reports whether the last request has begun after a time, and has succeeded.
func (s Service) AnswersSince(since time.Duration) bool {
	if len(s.Requests) == 0 {
		return false
	}
	last := s.Requests[len(s.Requests)-1]
	return last.From >= since && !last.Failed
}
