//! Enums of `tipb` in TiDB's spelling, with only the values that Kiva serves.
//!
//! Messages keep plain numbers, so that an error can name an unknown one.
#![expect(non_camel_case_types, reason = "values have the names of the protocol")]

/// Defines enums with their conversion from numbers.
macro_rules! enums {
    ($($(#[$attribute:meta])* pub enum $name:ident { $($value:ident = $number:literal,)* })*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Copy, PartialEq)]
        pub enum $name {
            $($value = $number,)*
        }

        impl $name {
            /// Converts the number in a message; `None` if Kiva does not serve it.
            pub fn from_number(number: i32) -> Option<Self> {
                match number {
                    $($number => Some(Self::$value),)*
                    _ => None,
                }
            }
        }
    )*};
}

enums! {
    /// Kind of statistics.
    pub enum AnalyzeType {
        TypeIndex = 0, TypeColumn = 1, TypeCommonHandle = 2, TypeMixed = 4, TypeFullSampling = 5,
    }

    /// Algorithm of a checksum.
    pub enum ChecksumAlgorithm {
        Crc64_Xor = 0,
    }

    /// Format of a result: rows of datums, or columns.
    pub enum EncodeType {
        TypeDefault = 0, TypeChunk = 1,
    }

    /// Kind of an executor.
    pub enum ExecType {
        TypeTableScan = 0, TypeIndexScan = 1, TypeSelection = 2, TypeAggregation = 3, TypeTopN = 4,
        TypeLimit = 5, TypeStreamAgg = 6, TypeProjection = 11, TypeIndexLookUp = 20,
    }

    /// Kind of an expression.
    pub enum ExprType {
        Null = 0, Int64 = 1, Uint64 = 2, Float32 = 3, Float64 = 4, String = 5, Bytes = 6,
        MysqlBit = 101, MysqlDecimal = 102, MysqlDuration = 103, MysqlEnum = 104, MysqlTime = 107,
        TiDBVectorFloat32 = 121, ColumnRef = 201,

        Count = 3001, Sum = 3002, Avg = 3003, Min = 3004, Max = 3005, First = 3006,
        Agg_BitAnd = 3008, Agg_BitOr = 3009, Agg_BitXor = 3010, SumInt = 3021,

        ScalarFunc = 10000,
    }

    /// Signature: a function with the types of its arguments.
    #[cfg_attr(test, derive(Debug))]
    pub enum ScalarFuncSig {
        CastIntAsInt = 1, CastIntAsReal = 2, CastIntAsString = 3, CastIntAsDecimal = 4,
        CastIntAsTime = 5, CastIntAsDuration = 6, CastIntAsJson = 7, CastRealAsInt = 10,
        CastRealAsReal = 11, CastRealAsString = 12, CastRealAsDecimal = 13, CastRealAsTime = 14,
        CastRealAsDuration = 15, CastRealAsJson = 16, CastDecimalAsInt = 20, CastDecimalAsReal = 21,
        CastDecimalAsString = 22, CastDecimalAsDecimal = 23, CastDecimalAsTime = 24,
        CastDecimalAsDuration = 25, CastDecimalAsJson = 26, CastStringAsInt = 30,
        CastStringAsReal = 31, CastStringAsString = 32, CastStringAsDecimal = 33,
        CastStringAsTime = 34, CastStringAsDuration = 35, CastStringAsJson = 36, CastTimeAsInt = 40,
        CastTimeAsReal = 41, CastTimeAsString = 42, CastTimeAsDecimal = 43, CastTimeAsTime = 44,
        CastTimeAsDuration = 45, CastTimeAsJson = 46, CastDurationAsInt = 50,
        CastDurationAsReal = 51, CastDurationAsString = 52, CastDurationAsDecimal = 53,
        CastDurationAsTime = 54, CastDurationAsDuration = 55, CastDurationAsJson = 56,
        CastJsonAsInt = 60, CastJsonAsReal = 61, CastJsonAsString = 62, CastJsonAsDecimal = 63,
        CastJsonAsTime = 64, CastJsonAsDuration = 65, CastJsonAsJson = 66,

        LTInt = 100, LTReal = 101, LTDecimal = 102, LTString = 103, LTTime = 104, LTDuration = 105,
        LTJson = 106, LEInt = 110, LEReal = 111, LEDecimal = 112, LEString = 113, LETime = 114,
        LEDuration = 115, LEJson = 116, GTInt = 120, GTReal = 121, GTDecimal = 122, GTString = 123,
        GTTime = 124, GTDuration = 125, GTJson = 126, GEInt = 130, GEReal = 131, GEDecimal = 132,
        GEString = 133, GETime = 134, GEDuration = 135, GEJson = 136, EQInt = 140, EQReal = 141,
        EQDecimal = 142, EQString = 143, EQTime = 144, EQDuration = 145, EQJson = 146, NEInt = 150,
        NEReal = 151, NEDecimal = 152, NEString = 153, NETime = 154, NEDuration = 155, NEJson = 156,
        NullEQInt = 160, NullEQReal = 161, NullEQDecimal = 162, NullEQString = 163,
        NullEQTime = 164, NullEQDuration = 165, NullEQJson = 166,

        PlusReal = 200, PlusDecimal = 201, PlusInt = 203, MinusReal = 204, MinusDecimal = 205,
        MinusInt = 207, MultiplyReal = 208, MultiplyDecimal = 209, MultiplyInt = 210,
        DivideReal = 211, DivideDecimal = 212, IntDivideInt = 213, IntDivideDecimal = 214,
        ModReal = 215, ModDecimal = 216, MultiplyIntUnsigned = 218, ModIntUnsignedUnsigned = 223,
        ModIntUnsignedSigned = 224, ModIntSignedUnsigned = 225, ModIntSignedSigned = 226,

        AbsInt = 2101, AbsUInt = 2102, AbsReal = 2103, AbsDecimal = 2104, CeilIntToDec = 2105,
        CeilIntToInt = 2106, CeilDecToInt = 2107, CeilDecToDec = 2108, CeilReal = 2109,
        FloorIntToDec = 2110, FloorIntToInt = 2111, FloorDecToInt = 2112, FloorDecToDec = 2113,
        FloorReal = 2114, RoundReal = 2121, RoundInt = 2122, RoundDec = 2123, Log1Arg = 2131,
        Log2Args = 2132, Log2 = 2133, Log10 = 2134, RandWithSeedFirstGen = 2136, Pow = 2137,
        Conv = 2138, CRC32 = 2139, Sign = 2140, Sqrt = 2141, Acos = 2142, Asin = 2143,
        Atan1Arg = 2144, Atan2Args = 2145, Cos = 2146, Cot = 2147, Degrees = 2148, Exp = 2149,
        PI = 2150, Radians = 2151, Sin = 2152,

        LogicalAnd = 3101, LogicalOr = 3102, LogicalXor = 3103, UnaryNotInt = 3104,
        UnaryNotDecimal = 3105, UnaryNotReal = 3106, UnaryNotJSON = 3107, UnaryMinusInt = 3108,
        UnaryMinusReal = 3109, UnaryMinusDecimal = 3110, DecimalIsNull = 3111,
        DurationIsNull = 3112, RealIsNull = 3113, StringIsNull = 3114, TimeIsNull = 3115,
        IntIsNull = 3116, JsonIsNull = 3117, BitAndSig = 3118, BitOrSig = 3119, BitXorSig = 3120,
        BitNegSig = 3121, IntIsTrue = 3122, RealIsTrue = 3123, DecimalIsTrue = 3124,
        IntIsFalse = 3125, RealIsFalse = 3126, DecimalIsFalse = 3127, LeftShift = 3129,
        RightShift = 3130, IntIsTrueWithNull = 3142, RealIsTrueWithNull = 3143,
        DecimalIsTrueWithNull = 3144, IntIsFalseWithNull = 3145, RealIsFalseWithNull = 3146,
        DecimalIsFalseWithNull = 3147,

        InInt = 4001, InReal = 4002, InDecimal = 4003, InString = 4004, InTime = 4005,
        InDuration = 4006, InJson = 4007, IfNullInt = 4101, IfNullReal = 4102, IfNullDecimal = 4103,
        IfNullString = 4104, IfNullTime = 4105, IfNullDuration = 4106, IfInt = 4107, IfReal = 4108,
        IfDecimal = 4109, IfString = 4110, IfTime = 4111, IfDuration = 4112, IfNullJson = 4113,
        IfJson = 4114, CoalesceInt = 4201, CoalesceReal = 4202, CoalesceDecimal = 4203,
        CoalesceString = 4204, CoalesceTime = 4205, CoalesceDuration = 4206, CoalesceJson = 4207,
        CaseWhenInt = 4208, CaseWhenReal = 4209, CaseWhenDecimal = 4210, CaseWhenString = 4211,
        CaseWhenTime = 4212, CaseWhenDuration = 4213, CaseWhenJson = 4214,

        LikeSig = 4310, RegexpLikeSig = 4313, RegexpInStrSig = 4315, RegexpReplaceSig = 4317,
        RegexpSubstrSig = 4319, MD5 = 4504, SHA1 = 4507, SHA2 = 4508, UncompressedLength = 4510,
        UUID = 4569, UUIDVersion = 4576, UUIDTimestamp = 4577,

        JsonExtractSig = 5001, JsonUnquoteSig = 5002, JsonTypeSig = 5003, JsonSetSig = 5004,
        JsonInsertSig = 5005, JsonReplaceSig = 5006, JsonRemoveSig = 5007, JsonMergeSig = 5008,
        JsonObjectSig = 5009, JsonArraySig = 5010, JsonValidJsonSig = 5011, JsonContainsSig = 5012,
        JsonArrayAppendSig = 5013, JsonMergePatchSig = 5015, JsonLengthSig = 5024,
        JsonValidStringSig = 5026, JsonValidOthersSig = 5027, JsonMemberOfSig = 5029,

        VecAsTextSig = 5110, VecDimsSig = 5112, VecL1DistanceSig = 5113, VecL2DistanceSig = 5114,
        VecNegativeInnerProductSig = 5115, VecCosineDistanceSig = 5116, VecL2NormSig = 5117,
        LTVectorFloat32 = 5146, LEVectorFloat32 = 5147, GTVectorFloat32 = 5148,
        GEVectorFloat32 = 5151, EQVectorFloat32 = 5152, NEVectorFloat32 = 5153,
        NullEQVectorFloat32 = 5154, VectorFloat32IsNull = 5155, CastVectorFloat32AsString = 5183,
        CastVectorFloat32AsVectorFloat32 = 5188,

        DateFormatSig = 6001, DateDiff = 6003, Date = 6012, Hour = 6013, Minute = 6014,
        Second = 6015, MicroSecond = 6016, Month = 6017, MonthName = 6018, DayOfMonth = 6022,
        DayOfWeek = 6023, DayOfYear = 6024, WeekWithMode = 6025, WeekWithoutMode = 6026,
        WeekOfYear = 6028, Year = 6029, SysDateWithFsp = 6033, SysDateWithoutFsp = 6034,
        UnixTimestampInt = 6066, UnixTimestampDec = 6067, MakeDate = 6069, MakeTime = 6070,
        TimeToSec = 6075, FromUnixTime1Arg = 6088, FromUnixTime2Arg = 6089,
        AddDateStringString = 6092, AddDateStringInt = 6093, AddDateStringDecimal = 6094,
        AddDateIntString = 6095, AddDateIntInt = 6096, AddDateDatetimeString = 6097,
        AddDateDatetimeInt = 6098, SubDateStringString = 6099, SubDateStringInt = 6100,
        SubDateStringDecimal = 6101, SubDateIntString = 6102, SubDateIntInt = 6103,
        SubDateDatetimeString = 6104, SubDateDatetimeInt = 6105, FromDays = 6106,
        TimestampDiff = 6108, SubDateStringReal = 6109, SubDateIntReal = 6110,
        SubDateIntDecimal = 6111, SubDateDatetimeReal = 6112, SubDateDatetimeDecimal = 6113,
        SubDateDurationString = 6114, SubDateDurationInt = 6115, SubDateDurationReal = 6116,
        SubDateDurationDecimal = 6117, AddDateStringReal = 6118, AddDateIntReal = 6119,
        AddDateIntDecimal = 6120, AddDateDatetimeReal = 6121, AddDateDatetimeDecimal = 6122,
        AddDateDurationString = 6123, AddDateDurationInt = 6124, AddDateDurationReal = 6125,
        AddDateDurationDecimal = 6126, AddDateRealString = 6128, AddDateRealInt = 6129,
        AddDateRealReal = 6130, AddDateRealDecimal = 6131, AddDateDecimalString = 6132,
        AddDateDecimalInt = 6133, AddDateDecimalReal = 6134, AddDateDecimalDecimal = 6135,
        SubDateRealString = 6136, SubDateRealInt = 6137, SubDateRealReal = 6138,
        SubDateRealDecimal = 6139, SubDateDecimalString = 6140, SubDateDecimalInt = 6141,
        SubDateDecimalReal = 6142, SubDateDecimalDecimal = 6143,
        AddDateDurationStringDatetime = 6144, AddDateDurationIntDatetime = 6145,
        AddDateDurationRealDatetime = 6146, AddDateDurationDecimalDatetime = 6147,
        SubDateDurationStringDatetime = 6148, SubDateDurationIntDatetime = 6149,
        SubDateDurationRealDatetime = 6150, SubDateDurationDecimalDatetime = 6151,

        BitLength = 7001, ASCII = 7003, CharLengthUTF8 = 7005, Concat = 7006, ConcatWS = 7007,
        Elt = 7009, FieldInt = 7013, FieldReal = 7014, FieldString = 7015, HexIntArg = 7020,
        HexStrArg = 7021, LTrim = 7026, Length = 7029, Lower = 7034, RTrim = 7042, Replace = 7044,
        ReverseUTF8 = 7045, Reverse = 7046, RightUTF8 = 7047, Right = 7048, Space = 7051,
        Strcmp = 7052, Substring2ArgsUTF8 = 7053, Substring3ArgsUTF8 = 7054, Substring2Args = 7055,
        Substring3Args = 7056, UpperUTF8 = 7063, Upper = 7064, CharLength = 7065, LowerUTF8 = 7066,
        ToBinary = 7071, FromBinary = 7072,
    }
}
