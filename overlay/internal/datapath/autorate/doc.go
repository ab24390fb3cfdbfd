// Package autorate finds the rate at which a path builds no queue, from the delay of probes that are sent among
// the packets. [Estimator] measures the queueing delay, [Controller] sets a rate from it, and [Detector] recognises
// bufferbloat on a path without a rate limit.
//
// The package reads no clock. Nothing is safe for concurrent use.
//
// # Terms
//
//	TERM       MEANING
//	delay      the queueing delay towards the peer, without the latency of the path
//	variation  the part of the delay that does not depend on our load, as on a radio link
//	queue      a delay above the threshold in three probes in a row (Controller.isQueue has the exceptions)
//	capacity   the rate at which packets arrive while there is a queue
//	drain      the time from a decrease of the rate until the queue is gone
//	fall       a drop in the delay that a lower send rate does not explain; falls are the measure of the variation
//	stall      a link holds packets back, and then delivers them together
//	confirmed  the last two drains have found about the same capacity
//	doubtful   the only drain so far may have measured variation instead of a queue
//
// # States
//
// A Controller is in one of four states. "Previous" means that Controller.undo restores the limit from before the drain.
//
//	STATE      FIELDS                   EVENT                                         NEXT STATE
//	unlimited  rate == 0                a queue builds                                draining
//	draining   drain.active             the decrease has emptied the queue            limited
//	                                    the delay was a stall or variation            previous
//	                                    the delay outlasts 1 s plus 4 times its peak  previous
//	                                    a delay above 45 ms outlasts a second drain   suspended
//	limited    rate > 0                 a queue builds                                draining
//	                                    the rate has grown to 8 times the capacity    unlimited
//	                                    an unconfirmed limit is not reached for 1 s   unlimited
//	                                    the delay returns below a doubtful capacity   unlimited
//	suspended  suspendedUntil is ahead  20 s without a limit have passed              unlimited
package autorate
