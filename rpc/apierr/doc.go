// Package apierr converts between the API's errors (a code, a field, a reason and a remedy)
// and Connect errors, which carry them as details.
//
// A handler returns a [Refusal], which it creates or gets from package core through [From]. [Wire] turns the refusal
// into a Connect error, and [Public] replaces its detail with that of the public API. [Refused] returns the detail
// from each of these forms.
package apierr
