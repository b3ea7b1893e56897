// Package calendar has the schedules of backups, and the days, weeks and months by which they are kept.
//
// Each time is in Unix seconds. The package reads no clock and no database of time zones, so the caller passes a [Zone].
package calendar

// Durations, in seconds.
const (
	Minute = 60
	Hour   = 60 * Minute
	Day    = 24 * Hour
	Week   = 7 * Day
)

// firstMonday is the start of 5 January 1970.
const firstMonday = 4 * Day

// Zone returns how many seconds the local time is ahead of UTC at a moment. A nil Zone is UTC.
type Zone func(unix int64) (offsetSeconds int64)

func (z Zone) offset(unix int64) int64 {
	if z == nil {
		return 0
	}
	return z(unix)
}

// Day returns the number of the local day of a moment. Consecutive days have consecutive numbers.
func (z Zone) Day(unix int64) int64 { return floorDiv(unix+z.offset(unix), Day) }

// Week is like Day, for weeks that begin on Monday.
func (z Zone) Week(unix int64) int64 { return floorDiv(unix+z.offset(unix)-firstMonday, Week) }

// Month is like Day, for months.
func (z Zone) Month(unix int64) int64 {
	// The calendar repeats after 400 years, which bounds the loop.
	const cycleDays = 146097
	const cycleMonths = 400 * 12
	day := z.Day(unix)
	cycles := floorDiv(day, cycleDays)
	day -= cycles * cycleDays

	var month int64
	for day >= daysOfMonth(month) {
		day -= daysOfMonth(month)
		month++
	}
	return cycles*cycleMonths + month
}

// daysOfMonth returns the length of a month. January 1970 has the number 0.
func daysOfMonth(month int64) int64 {
	year := 1970 + month/12
	isLeapYear := year%4 == 0 && (year%100 != 0 || year%400 == 0)
	isFebruary := month%12 == 1
	if isLeapYear && isFebruary {
		return 29
	}
	return [...]int64{31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31}[month%12]
}

// floorDiv divides by a positive number, and also rounds a negative result down.
func floorDiv(a, b int64) int64 {
	if a%b < 0 {
		return a/b - 1
	}
	return a / b
}
