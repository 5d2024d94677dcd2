"""Shell completion of commands, options and znode paths. `coord --completion SHELL` prints one of `SCRIPTS`.

Any client can create a znode with a name such as `/a$(reboot)`, so znode names are treated as data
all the way to the command line. The shell calls `coord` with the words as arguments, and gets one candidate per line:

    plain | file | dir          file and dir: the shell completes local files
    CANDIDATE[<tab>HELP]        no control characters

Click's own bash script inserts names unquoted, and Enter would then execute them. zsh and fish quote what they insert.
bash does so only for names of local files, and may then evaluate them, so candidates for bash are quoted in Python.
"""

import shlex
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import click
from click.shell_completion import CompletionItem, ShellComplete

from coord.cli import CONNECTION_OPTIONS

SCRIPTS: Final = {
    # macOS has bash 3.2, which lacks mapfile, compopt and nosort.
    "bash": """\
_coord_completion() {
    local IFS=' ' line="${COMP_LINE:0:COMP_POINT}" replaced="${2-${COMP_WORDS[COMP_CWORD]}}"
    local entry
    local -a reply=()
    [[ -n "$line" ]] || line="${COMP_WORDS[*]:0:COMP_CWORD+1}"  # called by another function, which has only words
    while IFS= read -r entry; do
        reply+=("$entry")
    done < <(_COORD_COMPLETE=bash coord "$line" "$replaced" 2>/dev/null)
    COMPREPLY=()
    case "${reply[0]}" in
        plain) COMPREPLY=("${reply[@]:1}") ;;
        file) compopt -o default 2>/dev/null ;;
        dir) compopt -o dirnames 2>/dev/null ;;
    esac
}
complete -o nosort -F _coord_completion coord 2>/dev/null || complete -F _coord_completion coord
""",
    "zsh": """\
#compdef coord
_coord_completion() {
    local line word="${(Q)${:-$compstate[quote]$PREFIX$compstate[quote]}}"
    local -a reply values described
    reply=("${(@f)$(_COORD_COMPLETE=zsh coord "${(@Q)words[2,CURRENT-1]}" "$word" 2>/dev/null)}")
    case "$reply[1]" in
        plain)
            for line in "${(@)reply[2,-1]}"; do
                if [[ "$line" == *$'\\t'* ]]; then
                    described+=("${${line%%$'\\t'*}//:/\\\\:}:${line#*$'\\t'}")
                else
                    values+=("$line")
                fi
            done
            (( $#described )) && _describe -V coord described
            (( $#values )) && compadd -V coord -a values
            ;;
        file) _files ;;
        dir) _files -/ ;;
    esac
}
if [[ $zsh_eval_context[-1] == loadautofunc ]]; then
    _coord_completion "$@"
else
    compdef _coord_completion coord
fi
""",
    "fish": """\
function _coord_completion
    set -l token (commandline -ct)
    set -l word (string unescape -- $token; or string unescape -- "$token'"; or string unescape -- "$token\\"")
    set -l reply (_COORD_COMPLETE=fish coord (commandline -opc)[2..] "$word" 2>/dev/null)
    switch "$reply[1]"
        case plain
            printf '%s\\n' $reply[2..]
        case file
            __fish_complete_path "$word"
        case dir
            __fish_complete_directories "$word"
    end
end
complete --no-files --command coord --arguments "(_coord_completion)"
""",
}


def answer(command: click.Command, shell: str, words: Sequence[str]) -> str:
    """Return the reply to a completion request. `words` are the arguments that one of `SCRIPTS` has passed."""
    if shell not in SCRIPTS or not words:
        return ""  # the caller is not one of the scripts

    # bash passes the raw command line, and the end of it that will be replaced. The other shells pass unquoted words.
    line = words[0]
    replaced = words[-1]
    if shell == "bash":
        typed_words, _ = split_line(line)
        words = typed_words[1:]  # without the program's name
    *args, incomplete = words

    items = _find_completions(command, args, incomplete)
    kinds = {item.type for item in items} or {"plain"}
    if kinds != {"plain"}:  # "file" or "dir": the shell completes local paths itself
        return kinds.pop()

    candidates = _describe_candidates(items, incomplete)
    if shell == "bash":
        lines = format_for_bash(list(candidates), line, replaced)
    else:
        lines = [f"{value}\t{help_text}" if help_text else value for value, help_text in candidates.items()]
    return "\n".join(["plain", *lines])


def _describe_candidates(items: list[CompletionItem], incomplete: str) -> dict[str, str]:
    """Return a one-line help text, which may be empty, for each word that can replace `incomplete`."""
    option, equals_sign, _ = incomplete.partition("=")
    prefix = ""
    if equals_sign and option.startswith("-"):
        prefix = f"{option}="  # click returns only the value of --option=value

    candidates = {}
    for item in items:
        # Names with unprintable characters could deceive the operator, or look like two candidates.
        if item.value.isprintable():
            help_words = (item.help or "").split()
            candidates[prefix + item.value] = " ".join(help_words)
    return candidates


def _find_completions(command: click.Command, args: list[str], incomplete: str) -> list[CompletionItem]:
    """Return click's candidates. Before the command's name, options for the connection are completed as for `ls`."""
    complete = ShellComplete(command, {}, "coord", "").get_completions
    if args and args[-1] in CONNECTION_OPTIONS and not incomplete.startswith("-"):
        return complete(["ls", args[-1]], incomplete)
    option, equals_sign, _ = incomplete.partition("=")
    if equals_sign and option in CONNECTION_OPTIONS:
        return complete(["ls"], incomplete)

    items = complete(args, incomplete)
    if incomplete.startswith("-") and not _has_command_name(args):
        items += [item for item in complete(["ls"], incomplete) if item.value in CONNECTION_OPTIONS]
    return items


def _has_command_name(args: list[str]) -> bool:
    """Return whether any word is neither an option nor the value of a connection option."""
    for previous_word, word in pairwise(["", *args]):
        if not word.startswith("-") and previous_word not in CONNECTION_OPTIONS:
            return True
    return False


def format_for_bash(candidates: list[str], line: str, replaced: str) -> list[str]:
    r"""Return the text that bash should insert for each candidate, quoted for bash.

    `line` is the command line up to the cursor, and `replaced` is the end of `line` that bash will replace.

    >>> format_for_bash(["/a b", "/a$b"], "coord get /a", "/a")
    ['/a\\ b', '/a\\$b', '/a']
    """
    words, quote = split_line(line.removesuffix(replaced))
    kept = words[-1]  # bash replaces only the end of the word, after a quote, a colon or an equals sign
    endings = [candidate.removeprefix(kept) for candidate in candidates if candidate.startswith(kept)]
    quoted = [quote_for_bash(ending, quote) for ending in endings]

    # bash inserts the common prefix of all candidates, which must not end in the middle of an escape sequence. An
    # additional, shorter candidate prevents that.
    common_prefix = _find_common_prefix(quoted)
    trailing_backslashes = len(common_prefix) - len(common_prefix.rstrip("\\"))
    if not quote and trailing_backslashes % 2 == 1:
        quoted.append(common_prefix[:-1])
    return quoted


def _find_common_prefix(texts: list[str]) -> str:
    """Return the longest prefix of all texts. `os.path.commonprefix` is deprecated."""
    prefix = ""
    for characters in zip(*texts, strict=False):
        if len(set(characters)) > 1:
            break
        prefix += characters[0]
    return prefix


def split_line(line: str) -> tuple[list[str], str]:
    r"""Split an unfinished command line into unquoted words. Also returns the open quote, or "".

    >>> split_line("coord get /a\\ b"), split_line("coord get "), split_line("coord get '/a $(b)")
    ((['coord', 'get', '/a b'], ''), (['coord', 'get', ''], ''), (['coord', 'get', '/a $(b)'], "'"))
    """
    lexer = shlex.shlex(f"{line}.", posix=True)  # the dot ensures a last word, even an empty one
    lexer.whitespace_split = True
    lexer.commenters = ""
    words = []
    quote = ""
    try:
        for word in lexer:
            words.append(word)
    except ValueError:  # no closing quote
        words.append(lexer.token)
        quote = str(lexer.state)  # type: ignore[attr-defined]  # undocumented, but long stable
    words[-1] = words[-1][:-1]  # remove the dot
    return words, quote


def quote_for_bash(text: str, quote: str) -> str:
    r"""Quote text so that bash reads it unchanged, after an open `quote` or without one.

    >>> quote_for_bash("/a$(b)'c", ""), quote_for_bash("/a$(b)'c", "'"), quote_for_bash("/a$(b)'c", '"')
    ("/a\\$\\(b\\)\\'c", "/a$(b)'\\''c", '/a"\'$\'"(b)\'c')
    """
    if quote:
        return _escape_inside_quotes(text, quote)

    parts = []
    for character in text:
        is_safe = character.isalnum() or character in "/._-+,:@%"
        parts.append(character if is_safe else f"\\{character}")
    return "".join(parts)


def _escape_inside_quotes(text: str, quote: str) -> str:
    """Close and reopen the `quote` around each special character, because a backslash does not escape "!" in quotes."""
    parts = []
    for character in text:
        if quote == "'" and character == "'":
            parts.append(f"{quote}\\'{quote}")
        elif quote != "'" and character in '$`"\\!':
            parts.append(f"{quote}'{character}'{quote}")
        else:
            parts.append(character)

    escaped = "".join(parts)
    if escaped.endswith(quote):  # bash adds the closing quote, except after a quote
        escaped += quote
    return escaped
