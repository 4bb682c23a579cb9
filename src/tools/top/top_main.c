/*
 * top_main.c
 *	  outbox-top: how the events of a database flow, on a terminal, live. It is a
 *	  client that reads views and calls functions, with the connected role's rights.
 *
 * One loop waits for keys, the server, signals and the time. Signals are let in
 * while it waits only, so that none is missed and no code is interrupted.
 */
#include <curses.h>
#include <langinfo.h>
#include <locale.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "tools/top/top.h"

#define FIRST_WAIT_US 1000000
#define LONGEST_REST_US 10000000
#define PLAIN_WIDTH 200
#define LEAST_WIDTH 30
#define LEAST_HEIGHT 8
#define ESCAPE 27
#define DELETE 127
#define EVENT_ID_LENGTH 36

static volatile sig_atomic_t interrupted = 0;
static volatile sig_atomic_t resized = 0;

typedef struct Top
{
	const TopOptions *options;
	TopLink		link;
	TopState	state;
	TopAction	action;
	TopFrame	frame;
	TopSnapshot *now;
	TopSnapshot *before;
	int64_t		next_us;		/* when to ask again */
	int64_t asked_us; /* when the running refresh began; 0: none runs */
	bool has_acted; /* the next snapshot is the first after an action */
	int64_t		taken;			/* snapshots */
	bool		asked_other;	/* the rows wanted are those of another view */
	bool		over;
	sigset_t	while_waiting;
} Top;

static void
handle_signal(int signal_number)
{
	if (signal_number == SIGWINCH)
		resized = 1;
	else
		interrupted = 1;
}

/* Ours before ncurses', which then leaves them alone. */
static void
catch_signals(Top *top)
{
	static const int signals[] = {SIGINT, SIGTERM, SIGHUP, SIGQUIT, SIGWINCH};
	struct sigaction action = {.sa_handler = handle_signal};
	sigset_t	blocked;

	sigemptyset(&blocked);
	for (size_t i = 0; i < sizeof(signals) / sizeof(signals[0]); i++)
	{
		sigaction(signals[i], &action, NULL);
		sigaddset(&blocked, signals[i]);
	}
	sigaddset(&blocked, SIGTSTP);
	sigprocmask(SIG_BLOCK, &blocked, &top->while_waiting);
}

/* Waits for the server, for keys if there are any, for a signal, or until then; -1: no limit. */
static void
wait_for(Top *top, int64_t until_us, bool keys)
{
	struct pollfd ready[2] = {top_link_socket(&top->link), {.fd = keys ? STDIN_FILENO : -1, .events = POLLIN}};
	int64_t		wait_us;
	struct timespec timeout;

	/* until it has answered there is nothing to ask */
	if (top->link.state != LINK_IDLE)
		until_us = top->link.until_us;
	wait_us = until_us - cli_now_us();
	if (wait_us < 0)
		wait_us = 0;
	timeout = (struct timespec) {.tv_sec = wait_us / 1000000, .tv_nsec = wait_us % 1000000 * 1000};
	if (ppoll(ready, 2, until_us < 0 ? NULL : &timeout, &top->while_waiting) > 0 && (ready[1].revents & (POLLHUP | POLLERR | POLLNVAL)) != 0)
		interrupted = 1;		/* the terminal is gone */
}

/* After a slow refresh, also a failed one, the server gets as much time to rest as it has worked. */
static void
rest_after_refresh(Top *top)
{
	int64_t now_us = cli_now_us();
	int64_t rest_us = now_us - top->asked_us;

	if (top->asked_us == 0 || (top->link.state != LINK_IDLE && top->link.state != LINK_DOWN))
		return;
	top->asked_us = 0;
	if (rest_us > LONGEST_REST_US)
		rest_us = LONGEST_REST_US;
	if (top->next_us < now_us + rest_us)
		top->next_us = now_us + rest_us;
}

static void
ask_if_due(Top *top)
{
	TopState   *state = &top->state;
	int64_t		now_us = cli_now_us();
	int64_t		interval_us = state->interval_ms * 1000;

	if (top->link.state != LINK_IDLE || (!top->asked_other && (now_us < top->next_us || state->paused)))
		return;
	/* A source or a consumer lacks the usual first view. */
	if (top->taken == 0 && !top->options->has_view && top_server_lacks(&top->link.server, state->view) != NULL)
		state->view = TOP_FAILING;
	top_link_ask(&top->link, state->view, state->filter);
	top->asked_other = false;
	top->asked_us = now_us;
	top->next_us = now_us + (top->taken == 0 && interval_us > FIRST_WAIT_US ? FIRST_WAIT_US : interval_us);
	top_link_work(&top->link);
	rest_after_refresh(top);
}

static void
take_snapshot(Top *top, TopSnapshot *taken)
{
	TopState   *state = &top->state;
	bool		has_actions = taken->view == TOP_FAILING || taken->view == TOP_DEAD || taken->view == TOP_PAUSES;

	/* A key acts on the chosen row, so a refresh must not put another one under the cursor. */
	if (top->now != NULL && state->chosen_source >= 0 && has_actions)
	{
		state->chosen_source = state->followed = top_same_row(top->now, state->chosen_source, taken);
		state->has_lost_row = state->followed < 0 && !top->has_acted;
	}
	top->has_acted = false;
	/* rates want a distance: a snapshot taken for another view at once doesn't make one */
	if (top->now != NULL && top->now->view != taken->view && taken->at - top->now->at < 0.5)
		top_snapshot_free(top->now);
	else
	{
		top_snapshot_free(top->before);
		top->before = top->now;
	}
	top->now = taken;
	top->taken++;
}

/* Asks when it is time; sees to what has come. Returns whether a snapshot has. */
static bool
advance(Top *top)
{
	TopSnapshot *taken;
	TopState   *state = &top->state;

	top_link_work(&top->link);
	rest_after_refresh(top);
	if (top_action_work(&top->action, &top->link))
	{
		top->has_acted = top->action.has_succeeded;
		state->details = false;
		top->asked_other = true;
	}
	/* details are of one row of one snapshot */
	if (state->details)
		return false;
	ask_if_due(top);
	taken = top->link.ready;
	top->link.ready = NULL;
	if (taken != NULL)
		take_snapshot(top, taken);
	state->where = top->link.where;
	state->trouble = top->link.error[0] == '\0' ? NULL : top->link.error;
	return taken != NULL;
}

/* Waits for the first snapshot. False: there won't be one; it is said why. */
static bool
first_snapshot(Top *top)
{
	const char *lack;

	while (!advance(top))
	{
		if (top->state.trouble != NULL)
		{
			fprintf(stderr, "outbox-top: %s\n", top->state.trouble);
			if (strstr(top->state.trouble, "permission denied") != NULL)
				fprintf(stderr, "Grant the user access with SELECT outbox.grant_monitor('ROLE');\n");
			return false;
		}
		wait_for(top, -1, false);
		if (interrupted)
			return false;
	}
	lack = top_server_lacks(&top->now->server, top->state.view);
	if (lack != NULL)
		fprintf(stderr, "outbox-top: %s\n", lack);
	return lack == NULL;
}

/* ---------------------------------------------------------------------- keys */

/* Another view, or the same with another filter. */
static void
go_to(Top *top, TopViewId view, const char *filter)
{
	TopState   *state = &top->state;
	char		chosen[sizeof(state->filter)];

	/* it may be the one there is */
	snprintf(chosen, sizeof(chosen), "%s", filter);
	state->view = view;
	strcpy(state->filter, chosen);
	state->chosen = state->first = state->scroll = 0;
	state->chosen_source = state->followed = -1;
	state->details = state->help = state->has_lost_row = false;
	top->asked_other = true;
}

/* Column 1 of a subject is its type; that of a type is column 0. */
static void
enter(Top *top)
{
	TopState   *state = &top->state;
	const char *type;

	if (state->help || state->details || top->now->view != state->view || state->chosen_source < 0)
		return;
	type = top_value(top->now, TOP_ROWS, state->chosen_source, state->view == TOP_SUBJECTS ? 1 : 0);
	if (state->view != TOP_TYPES && state->view != TOP_SUBJECTS)
	{
		/* what is looked at stands still */
		state->details = true;
		state->scroll = 0;
		top_action_show_payload(&top->action, top->now, state->chosen_source);
	}
	else if (type != NULL)
		go_to(top, state->view == TOP_TYPES ? TOP_SUBJECTS : TOP_DEAD, type);
}

/* The next or previous tab that this database has for this role. */
static void
go_beside(Top *top, int step)
{
	TopViewId	view = top->state.view;

	do
		view = (TopViewId) (((int) view + step + TOP_VIEWS) % TOP_VIEWS);
	while (view >= TOP_TABS || top_server_lacks(&top->now->server, view) != NULL);
	go_to(top, view, "");
}

static void
act(Top *top, int key)
{
	const TopState *state = &top->state;

	if (!state->help && top->now->view == state->view && top_server_lacks(&top->now->server, state->view) == NULL)
		top_action_begin(&top->action, key, top->now, state->chosen_source);
}

static void
go_back(Top *top)
{
	TopState   *state = &top->state;

	if (state->help || state->details)
		state->help = state->details = false;
	else if (state->filter[0] != '\0' && state->view == TOP_FAILING)
		go_to(top, TOP_FAILING, "");
	else if (state->filter[0] != '\0')
		go_to(top, state->view == TOP_DEAD ? TOP_SUBJECTS : TOP_TYPES, state->view == TOP_DEAD ? state->filter : "");
}

static void
begin_search(Top *top)
{
	if (top->state.view != TOP_FAILING)
		return;
	go_to(top, TOP_FAILING, "");
	top->state.is_typing = true;
}

/* The list follows each key of a search. */
static void
type_into_search(Top *top, int key)
{
	TopState   *state = &top->state;
	size_t		length = strlen(state->filter);

	if (key == KEY_ENTER || key == '\r' || key == '\n')
	{
		state->is_typing = false;
		return;
	}
	if (key == ESCAPE)
	{
		state->is_typing = false;
		length = 0;
	}
	else if ((key == DELETE || key == KEY_BACKSPACE || key == '\b') && length > 0)
		length--;
	else if (key > ' ' && key < DELETE && length < EVENT_ID_LENGTH)
		state->filter[length++] = (char) key;
	state->filter[length] = '\0';
	go_to(top, TOP_FAILING, state->filter);
}

static void
move_by(TopState *state, int rows)
{
	int		   *what = state->help || state->details ? &state->scroll : &state->chosen;

	if (what == &state->chosen)
		state->has_lost_row = false;
	*what += rows;
	if (*what < 0)
		*what = 0;
}

static void
sort_by(TopState *state, int step)
{
	int			columns = top_view_columns(&top_views[state->view]);

	state->sort[state->view] = (state->sort[state->view] + step + columns) % columns;
	state->down[state->view] = top_views[state->view].columns[state->sort[state->view]].kind != TOP_TEXT;
}

static void
change_interval(Top *top, bool more)
{
	int64_t    *ms = &top->state.interval_ms;

	*ms = more ? *ms * 2 : *ms / 2;
	*ms = *ms < 100 ? 100 : *ms > 3600000 ? 3600000 :
											*ms;
	top->next_us = cli_now_us() + *ms * 1000;
}

static void
handle_motion(Top *top, int key)
{
	TopState   *state = &top->state;

	switch (key)
	{
		case KEY_UP:
		case 'k':
			move_by(state, -1);
			break;
		case KEY_DOWN:
		case 'j':
			move_by(state, 1);
			break;
		case KEY_PPAGE:
			move_by(state, -(state->page > 1 ? state->page : 1));
			break;
		case KEY_NPAGE:
			move_by(state, state->page > 1 ? state->page : 1);
			break;
		case KEY_HOME:
			move_by(state, -state->rows);
			break;
		case KEY_END:
			move_by(state, state->rows);
			break;
		case '\t':
		case KEY_RIGHT:
			go_beside(top, 1);
			break;
		case KEY_LEFT:
			go_beside(top, -1);
			break;
		default:
			break;
	}
}

static void
handle_key(Top *top, int key)
{
	TopState   *state = &top->state;

	if (key >= '0' && key <= '9')
		go_to(top, key == '0' ? TOP_FAILING : (TopViewId) (key - '1'), "");
	switch (key)
	{
		case 'q':
		case 'Q':
			top->over = true;
			break;
		case ' ':
			state->paused = !state->paused;
			top->next_us = cli_now_us();
			break;
		case '?':
		case 'h':
			state->help = !state->help;
			state->scroll = 0;
			break;
		case 'p':
			go_to(top, TOP_PAUSES, "");
			break;
		case '/':
			begin_search(top);
			break;
		case '<':
			sort_by(state, -1);
			break;
		case '>':
			sort_by(state, 1);
			break;
		case 'r':
			state->down[state->view] = !state->down[state->view];
			break;
		case 'R':
		case 'P':
		case 'D':
			act(top, key);
			break;
		case '+':
		case '-':
			change_interval(top, key == '+');
			break;
		case KEY_ENTER:
		case '\r':
		case '\n':
			enter(top);
			break;
		case ESCAPE:
		case DELETE:
		case KEY_BACKSPACE:
		case '\b':
			go_back(top);
			break;
		case 'L' - '@':
			clearok(curscr, TRUE);
			break;
		default:
			handle_motion(top, key);
			break;
	}
}

static bool
is_too_small(const TopFrame *frame)
{
	return frame->width < LEAST_WIDTH || frame->height < LEAST_HEIGHT;
}

/* An open question takes the keys. Only one that the user can have read is confirmed. */
static void
take_key(Top *top, int key)
{
	TopAction  *action = &top->action;

	if (key == KEY_RESIZE)
		return;
	if (top->state.is_typing)
		type_into_search(top, key);
	else if (!top_action_is_open(action))
	{
		action->answer[0] = '\0';
		handle_key(top, key);
	}
	else if (key == ESCAPE || key == 'n' || key == 'q')
		top_action_reply(action, 'n');
	else if (!is_too_small(&top->frame))
		top_action_reply(action, key);
}

/* ------------------------------------------------------------------- running */

static void
make_frame(Top *top)
{
	getmaxyx(stdscr, top->frame.height, top->frame.width);
	if (is_too_small(&top->frame))
	{
		top->frame.count = 0;
		top_frame_add(&top->frame, "too small");
	}
	else
		top_frame_make(&top->frame, &top->state, top->now, top->before);
}

/* --count does not end the program before an action has its answer. */
static bool
has_counted_out(const Top *top)
{
	return top->options->count > 0 && top->taken > top->options->count && !top_action_is_open(&top->action);
}

static int
run_screen(Top *top)
{
	int			key;

	top->state.interactive = true;
	if (!top_screen_open())
	{
		fprintf(stderr, "outbox-top: this terminal (TERM is \"%s\") is not supported; use --plain\n",
				getenv("TERM") == NULL ? "" : getenv("TERM"));
		return TOP_USAGE;
	}
	while (!top->over && !interrupted && !has_counted_out(top))
	{
		if (resized)
		{
			resized = 0;
			top_screen_resized();
		}
		make_frame(top);
		top_screen_show(&top->frame);
		if (top->action.step == STEP_FOLLOWING)
			wait_for(top, top->action.due_us, true);
		else
			wait_for(top, top->state.paused || top->state.details ? -1 : top->next_us, true);
		while ((key = getch()) != ERR)
		{
			take_key(top, key);
			/* what a key means depends on what the one before has led to */
			make_frame(top);
		}
		(void) advance(top);
	}
	top_screen_close();
	return interrupted ? TOP_INTERRUPTED : TOP_DONE;
}

static void
print_frame(const TopFrame *frame)
{
	for (int i = 0; i < frame->count; i++)
	{
		char		line[TOP_LINE];
		size_t		used = 0;

		for (const char *c = frame->lines[i]; *c != '\0'; c++)
		{
			if (!TOP_IS_MARK(*c))
				line[used++] = *c;
		}
		while (used > 0 && line[used - 1] == ' ')
			used--;
		line[used] = '\0';
		puts(line);
	}
}

/* The first snapshot is not printed: rates need two. */
static int
run_plain(Top *top)
{
	int64_t		wanted = top->options->count < 0 ? 1 : top->options->count;
	bool		complained = false;

	while (!interrupted && (wanted == 0 || top->taken <= wanted))
	{
		wait_for(top, top->next_us, false);
		if (advance(top))
		{
			top->frame.width = PLAIN_WIDTH;
			top_frame_make(&top->frame, &top->state, top->now, top->before);
			if (top->taken > 2)
				putchar('\n');
			print_frame(&top->frame);
			if (fflush(stdout) != 0)
				return TOP_USAGE;
		}
		if (top->state.trouble != NULL && !complained)
			fprintf(stderr, "outbox-top: %s; retrying\n", top->state.trouble);
		complained = top->state.trouble != NULL;
	}
	return interrupted ? TOP_INTERRUPTED : TOP_DONE;
}

int
main(int argc, char **argv)
{
	TopOptions	options;
	Top			top = {.options = &options, .link.options = &options};
	int			exit_code;

	cli_program = "outbox-top";
	if (!top_parse(argc, argv, &options))
		return TOP_USAGE;
	setlocale(LC_CTYPE, "");
	setlocale(LC_COLLATE, "");
	top_utf8 = !options.ascii && strcmp(nl_langinfo(CODESET), "UTF-8") == 0;
	for (int i = 0; i < TOP_VIEWS; i++)
	{
		top.state.sort[i] = top_views[i].sort;
		top.state.down[i] = top_views[i].down;
	}
	top.state.view = options.view;
	top.state.action = &top.action;
	top.state.chosen_source = top.state.followed = -1;
	top.state.interval_ms = options.interval_ms;
	if (options.sort >= 0)
		sort_by(&top.state, options.sort - top.state.sort[options.view]);
	catch_signals(&top);
	if (!first_snapshot(&top))
		exit_code = interrupted ? TOP_INTERRUPTED : TOP_DATABASE;
	else if (options.plain || !isatty(STDOUT_FILENO) || !isatty(STDIN_FILENO))
		exit_code = run_plain(&top);
	else
		exit_code = run_screen(&top);
	top_action_end(&top.action);
	top_link_close(&top.link);
	top_snapshot_free(top.now);
	top_snapshot_free(top.before);
	free(top.frame.lines);
	return exit_code;
}
