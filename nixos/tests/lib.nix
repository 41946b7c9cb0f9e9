# Stands in for nixpkgs' `lib`, where that is not to be had: as much of the module system as our modules use. It knows less, so it refuses more:
# what it evaluates, the real one does too. Not there: `mkBefore`, `mkAfter`, `apply`, and where a definition stands.
let
  inherit (builtins)
    all attrNames concatLists concatMap elem filter foldl' hasAttr head isAttrs isBool isFloat isFunction isInt isList isPath isString length
    listToAttrs map mapAttrs match;

  shown = path: builtins.concatStringsSep "." path;
  unique = foldl' (known: new: if elem new known then known else known ++ [ new ]) [ ];
  kind = value: value._type or null;
  isOption = value: kind value == "option";

  # `mkMerge` and the like, and what is in them.
  wrapped = value: elem (kind value) [ "if" "merge" "override" ];
  contents = value: if kind value == "merge" then value.contents else [ value.content ];

  # The names that definitions have something for, and what they have for one. No condition is looked at for that: it may depend on the value.
  names = definitions: unique (concatMap (value: if wrapped value then names (contents value) else attrNames value) definitions);
  below = name: concatMap (value:
    if kind value == "merge" then below name value.contents
    else if wrapped value then map (content: value // { inherit content; }) (below name [ value.content ])
    else if hasAttr name value then [ value.${name} ] else [ ]);

  # What definitions come to: values, each with its priority.
  plain = value:
    if ! wrapped value then [ { priority = 100; inherit value; } ]
    else if kind value == "if" && ! value.condition then [ ]
    else if kind value == "override" then map (found: found // { inherit (value) priority; }) (plain value.content)
    else concatMap plain (contents value);
  strongest = definitions:
    let
      found = concatMap plain definitions;
      first = foldl' (least: one: if one.priority < least then one.priority else least) 9999 found;
    in map (one: one.value) (filter (one: one.priority == first) found);

  merge = path: type: definitions:
    let values = strongest definitions;
    in
    if values == [ ] then throw "The option `${shown path}' was accessed but has no value defined."
    else if all type.check values then type.merge path values
    else throw "A definition for option `${shown path}' is not of type `${type.description}'.";
  same = path: values:
    if length (unique values) == 1 then head values
    else throw "The option `${shown path}' has conflicting definition values.";
  simple = description: check: { inherit description check; merge = same; };

  recursiveUpdate = left: right:
    left // mapAttrs (name: value:
      if isAttrs value && isAttrs (left.${name} or null) && ! isOption value then recursiveUpdate left.${name} value else value) right;

  evalModules = { modules, specialArgs ? { }, prefix ? [ ] }:
    let
      load = module:
        let
          read = if isPath module || isString module then import module else module;
          called = if isFunction read then read (specialArgs // { inherit lib config; }) else read;
          whole = if called ? config || called ? options then called else { config = removeAttrs called [ "imports" "freeformType" ]; };
        in concatMap load (called.imports or [ ]) ++ [ ({ options = { }; config = { }; freeformType = called.freeformType or null; } // whole) ];
      loaded = concatMap load modules;
      declared = foldl' recursiveUpdate { } (map (module: module.options) loaded);
      free = foldl' (last: module: if module.freeformType == null then last else module.freeformType) null loaded;
      # Where nothing is declared the free form is asked, and further down what it has for the values in it.
      value = path: options: free: definitions:
        let
          found = names definitions;
          unknown = filter (name: ! hasAttr name options) found;
          given = filter (name: concatMap plain (below name definitions) != [ ]) unknown;
          one = name: {
            inherit name;
            value =
              let further = path ++ [ name ]; own = below name definitions;
              in if hasAttr name options then value further options.${name} (free.within or null) own else merge further free.within own;
          };
        in
        if isOption options then merge path options.type (definitions ++ (if options ? default then [ (lib.mkOverride 1500 options.default) ] else [ ]))
        else if free == null && unknown != [ ] then throw "The option `${shown (path ++ [ (head unknown) ])}' does not exist."
        else listToAttrs (map one (attrNames options ++ (if free == null then [ ] else given)));
      config = value prefix declared free (map (module: module.config) loaded);
    in { inherit config; };

  types = rec {
    bool = simple "boolean" isBool;
    int = simple "signed integer" isInt;
    float = simple "floating point number" isFloat;
    str = simple "string" isString;
    lines = str // { merge = _: builtins.concatStringsSep "\n"; };
    path = simple "absolute path" (value: isPath value || value ? outPath || (isString value && match "/.*" value != null));
    package = simple "package" (value: value ? outPath);
    raw = simple "raw value" (_: true);
    strMatching = pattern: simple "string matching the pattern ${pattern}" (value: isString value && match pattern value != null);
    nullOr = type: {
      description = "null or ${type.description}";
      check = value: value == null || type.check value;
      merge = path: values: if all (value: value == null) values then null else merge path type values;
    };
    attrs = { description = "attribute set"; check = isAttrs; merge = _: foldl' (all: value: all // value) { }; };
    listOf = type: {
      description = "list of ${type.description}";
      check = isList;
      merge = path: values: map (value: merge path type [ value ]) (concatLists values);
    };
    attrsOf = type: {
      description = "attribute set of ${type.description}";
      within = type;
      check = value: isAttrs value && ! (value ? outPath);
      merge = path: values: listToAttrs (concatMap (name:
        if concatMap plain (below name values) == [ ] then [ ]
        else [ { inherit name; value = merge (path ++ [ name ]) type (below name values); } ]) (names values));
    };
    oneOf = types: {
      description = builtins.concatStringsSep " or " (map (type: type.description) types);
      within = (head (filter (type: type ? within) types)).within;
      check = value: builtins.any (type: type.check value) types;
      merge = path: values: merge path (head (filter (type: all type.check values) types ++ [ (simple "one of them" (_: false)) ])) values;
    };
    submodule = module: {
      description = "submodule";
      check = isAttrs;
      merge = prefix: values: (evalModules {
        inherit prefix;
        specialArgs.name = lib.last prefix;
        modules = [ module ] ++ map (config: { inherit config; }) values;
      }).config;
    };
  };

  lib = {
    inherit evalModules types;
    inherit (builtins) concatStringsSep elem mapAttrs;
    mkOption = option: option // { _type = "option"; };
    mkEnableOption = about: lib.mkOption { type = types.bool; default = false; description = "Whether to enable ${about}."; };
    mkIf = condition: content: { _type = "if"; inherit condition content; };
    mkMerge = contents: { _type = "merge"; inherit contents; };
    mkOverride = priority: content: { _type = "override"; inherit priority content; };
    mkOptionDefault = lib.mkOverride 1500;
    mkDefault = lib.mkOverride 1000;
    mkForce = lib.mkOverride 50;
    literalExpression = text: text;
    optional = condition: value: if condition then [ value ] else [ ];
    toList = value: if isList value then value else [ value ];
    optionals = condition: values: if condition then values else [ ];
    genAttrs = names: make: listToAttrs (map (name: { inherit name; value = make name; }) names);
    filterAttrs = keep: set: listToAttrs (concatMap (name: if keep name set.${name} then [ { inherit name; value = set.${name}; } ] else [ ]) (attrNames set));
    filterAttrsRecursive = keep: set: mapAttrs (_: value: if isAttrs value then lib.filterAttrsRecursive keep value else value) (lib.filterAttrs keep set);
    escapeRegex = builtins.replaceStrings [ "?" "." "*" "+" ] [ "\\?" "\\." "\\*" "\\+" ];
    escapeShellArg = text:
      if match "[[:alnum:],._+:@%/-]+" (toString text) != null then toString text
      else "'${builtins.replaceStrings [ "'" ] [ "'\\''" ] (toString text)}'";
    importTOML = file: builtins.fromTOML (builtins.readFile file);
    splitString = at: text: filter isString (builtins.split (lib.escapeRegex at) text);
    last = list: builtins.elemAt list (length list - 1);
    toInt = builtins.fromJSON;
    licenses.asl20 = "Apache-2.0";
    platforms.linux = [ "x86_64-linux" "aarch64-linux" ];
    fileset = { unions = files: files; toSource = source: map toString source.fileset; };
  };
in
lib
