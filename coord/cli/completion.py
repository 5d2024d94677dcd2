"""Shell completion of commands, options and znode paths. `coord --completion SHELL` prints one of `SCRIPTS`.

Znode names come from the cluster, and any client can create a name such as `/a$(reboot)`. So names are treated as data
all the way to the command line. The shell calls `coord` with the words as arguments, and gets one candidate per line:

    plain | file | dir          file and dir: the shell completes local files
    CANDIDATE[<tab>HELP]        no control characters

Click's own bash script inserts names unquoted, and Enter would then execute them. zsh and fish quote what they insert.
bash does so only for names of local files, and may then evaluate them, so candidates for bash are quoted in Python.
"""

import shlex
from collections.abc import Sequence
from itertools import pairwise, takewhile
from typing import Final

import click
from click.shell_completion import CompletionItem, ShellComplete

from coord.cli import CONNECTION_OPTIONS

SCRIPTS: Final = {
    # macOS has bash 3.2, which lacks mapfile, compopt and nosort.
    "bash": """\
_coord_completion() {
    local IFS=' ' line="${COMP_LINE:0:COMP_POINT}" replaced="${2-${COMP_WORDS[COMP_CWORD]}}"
    local each
    local -a reply=()
    [[ -n "$line" ]] || line="${COMP_WORDS[*]:0:COMP_CWORD+1}"  # called by another function, which has only words
    while IFS= read -r each; do reply+=("$each"); done < <(_COORD_COMPLETE=bash coord "$line" "$replaced" 2>/dev/null)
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
    """Return the reply to a completion request from one of `SCRIPTS`. `words` are the arguments that the script
    passes."""
    if shell not in SCRIPTS or not words:
        return ""  # the caller is not one of the scripts
    line, replaced = words[0], words[-1]
    *args, incomplete = split_line(line)[0][1:] if shell == "bash" else words
    items = _completions(command, args, incomplete)
    kinds = {item.type for item in items} or {"plain"}
    if kinds != {"plain"}:
        return kinds.pop()
    option, equals, _ = incomplete.partition("=")
    prefix = f"{option}=" if equals and option.startswith("-") else ""  # click returns only the value of --option=value
    # Names with unprintable characters could deceive the operator, or look like two candidates.
    candidates = {
        prefix + item.value: " ".join((item.help or "").split()) for item in items if item.value.isprintable()
    }
    if shell == "bash":
        lines = for_bash(list(candidates), line, replaced)
    else:
        lines = [f"{value}\t{text}" if text else value for value, text in candidates.items()]
    return "\n".join(["plain", *lines])


def _completions(command: click.Command, args: list[str], incomplete: str) -> list[CompletionItem]:
    """Return click's candidates. Before the command's name, options for the connection are completed as for `ls`."""
    complete = ShellComplete(command, {}, "coord", "").get_completions
    if args and args[-1] in CONNECTION_OPTIONS and not incomplete.startswith("-"):
        return complete(["ls", args[-1]], incomplete)
    if incomplete.partition("=")[0] in CONNECTION_OPTIONS and "=" in incomplete:
        return complete(["ls"], incomplete)
    items = complete(args, incomplete)
    has_name = any(word[:1] != "-" and before not in CONNECTION_OPTIONS for before, word in pairwise(["", *args]))
    if incomplete.startswith("-") and not has_name:
        items += [item for item in complete(["ls"], incomplete) if item.value in CONNECTION_OPTIONS]
    return items


def for_bash(candidates: list[str], line: str, replaced: str) -> list[str]:
    r"""Return the text that bash should insert for each candidate, quoted for bash.

    `line` is the command line up to the cursor, and `replaced` is the end of `line` that bash will replace.

    >>> for_bash(["/a b", "/a$b"], "coord get /a", "/a")
    ['/a\\ b', '/a\\$b', '/a']
    """
    words, quote = split_line(line.removesuffix(replaced))
    kept = words[-1]  # bash replaces only the end of the word, after a quote, a colon or an equals sign
    quoted = [quote_for_bash(each[len(kept) :], quote) for each in candidates if each.startswith(kept)]
    columns = takewhile(lambda column: len(set(column)) == 1, zip(*quoted, strict=False))
    common = "".join(column[0] for column in columns)
    if not quote and (len(common) - len(common.rstrip("\\"))) % 2:
        quoted.append(common[:-1])  # bash inserts the common prefix, which must not end within a quoted character
    return quoted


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
    return [*words[:-1], words[-1][:-1]], quote


def quote_for_bash(text: str, quote: str) -> str:
    r"""Quote text so that bash reads it unchanged, after an open `quote` or without one.

    >>> quote_for_bash("/a$(b)'c", ""), quote_for_bash("/a$(b)'c", "'"), quote_for_bash("/a$(b)'c", '"')
    ("/a\\$\\(b\\)\\'c", "/a$(b)'\\''c", '/a"\'$\'"(b)\'c')
    """
    if quote:
        # Special characters are placed outside of the quotes; a backslash does not quote "!".
        special, outside = ("'", "\\'") if quote == "'" else ('$`"\\!', "'{}'")
        text = "".join(f"{quote}{outside.format(each)}{quote}" if each in special else each for each in text)
        return text + quote if text.endswith(quote) else text  # bash adds the closing quote, except after a quote
    return "".join(each if each.isalnum() or each in "/._-+,:@%" else f"\\{each}" for each in text)
